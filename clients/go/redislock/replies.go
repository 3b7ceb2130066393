package redislock

import (
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/redis/go-redis/v9"
)

// reply is the result of one command. Its methods accept only the values that docs/commands.md names: a connection
// that the program has left in MULTI answers QUEUED, which is neither a grant nor a refusal.
type reply struct {
	value any
	err   error
	// sentAt is a moment before the command was sent. Leases count from there.
	sentAt time.Duration
}

func unexpected(value any) error {
	return fmt.Errorf("%w: %.100v", errUnexpectedReply, fmt.Sprint(value))
}

// errPending stands for the reply PENDING: the outcome will be in the mailbox.
var errPending = errors.New("redislock: the request is queued")

// grant reads the reply to a request for so many keys.
func (r reply) grant(keys int) (grant, error) {
	switch {
	case errors.Is(r.err, redis.Nil):
		return grant{}, ErrNotObtained
	case codeOf(r.err) == "HELD":
		// An earlier request was granted, at a time that we don't know.
		return grant{}, nil
	case r.err != nil:
		return grant{}, r.err
	}

	fence, _ := r.value.(int64)
	if keys == 1 {
		holdsAndToken, _ := r.value.([]any)
		fence = element[int64](holdsAndToken, 1)
	}
	if fence <= 0 {
		return grant{}, unexpected(r.value)
	}

	return grant{fence: fence, hasFullTTL: true, began: r.sentAt}, nil
}

// token reads the reply to a renewal of so many keys, and returns the lowest token.
func (r reply) token(keys int) (int64, error) {
	return r.lowestNumber(keys, 1)
}

// released reads the reply to a release of so many keys.
func (r reply) released(keys int) error {
	_, err := r.lowestNumber(keys, 0)

	return err
}

// lowestNumber expects a number of at least least for each key. If any key is not held, the error is redis.Nil.
func (r reply) lowestNumber(keys int, least int64) (int64, error) {
	if r.err != nil {
		return 0, r.err
	}

	forEachKey := []any{r.value}
	if keys > 1 {
		forEachKey, _ = r.value.([]any)
	}
	if len(forEachKey) != keys {
		return 0, unexpected(r.value)
	}

	lowest := int64(math.MaxInt64)
	for _, value := range forEachKey {
		if failure, _ := value.(error); keys > 1 && (value == nil || saysNotHeld(failure)) {
			return 0, redis.Nil
		}

		number, isNumber := value.(int64)
		if !isNumber || number < least {
			return 0, unexpected(r.value)
		}
		lowest = min(lowest, number)
	}

	return lowest, nil
}

// element returns the zero value if there is no such element of that type.
func element[T any](list []any, index int) (value T) {
	if index < len(list) {
		value, _ = list[index].(T)
	}

	return value
}

// fieldsIn reads a map, which is a flat array in RESP2. Any other value has no fields.
func fieldsIn(value any) map[any]any {
	flat, isFlat := value.([]any)
	if !isFlat {
		fields, _ := value.(map[any]any)

		return fields
	}

	fields := map[any]any{}
	for i := 0; i+1 < len(flat); i += 2 {
		fields[element[string](flat, i)] = flat[i+1]
	}

	return fields
}
