// One leader among many processes. Run `go run leader.go redis://127.0.0.1:6379` in several terminals, and stop the one
// that leads. See "A leader" in docs/patterns.md.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func doOneStep(context.Context) {
	fmt.Println("leading")
	time.Sleep(200 * time.Millisecond)
}

// lead queues again after each loss of the lock, and returns any other error.
func lead(ctx context.Context, locker *redislock.Client) error {
	options := &redislock.Options{Wait: redislock.Forever}

	for {
		err := locker.With(ctx, "lock:leader", options, func(ctx context.Context, _ *redislock.Lock) error {
			for ctx.Err() == nil {
				doOneStep(ctx)
			}

			return nil
		})
		if !errors.Is(err, redislock.ErrLockNotHeld) {
			return err
		}
	}
}

func main() {
	options, err := redis.ParseURL(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}

	locker := redislock.New(redis.NewClient(options))
	fmt.Println("waiting to lead")

	log.Fatal(lead(context.Background(), locker))
}
