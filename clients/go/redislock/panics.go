package redislock

import (
	"errors"
	"fmt"
)

// panicError carries a panic of the program's code, such as a hook of go-redis. That code runs in our goroutines, where
// the program can't recover. So the panic travels as an error, and goes on in the goroutine that has called us. In the
// background there is no such goroutine, and it stays an error.
type panicError struct{ value any }

func (p *panicError) Error() string {
	return fmt.Sprint("redislock: a hook of the go-redis client panicked: ", p.value)
}

// catchPanic returns the error of work, or its panic as an error.
func catchPanic(work func() error) (err error) {
	defer func() {
		if value := recover(); value != nil {
			err = &panicError{value: value}
		}
	}()

	return work()
}

// panicIn returns nil unless err carries a panic.
func panicIn(err error) *panicError {
	caught, _ := errors.AsType[*panicError](err)

	return caught
}

// resumePanic returns err, unless that carries a panic. Each exported call passes its error through here.
func resumePanic(err error) error {
	if caught := panicIn(err); caught != nil {
		panic(caught.value)
	}

	return err
}
