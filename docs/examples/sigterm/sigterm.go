// Works until SIGTERM, and then releases its lock. Build it, and run `./sigterm redis://127.0.0.1:6379`.
// See "Is my lock released on SIGTERM?" in docs/patterns.md.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func doOneStep(context.Context) {
	fmt.Println("working")
	time.Sleep(50 * time.Millisecond)
}

func work(locker *redislock.Client) error {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	defer locker.Close()

	// With releases the lock even if its context has ended.
	return locker.With(ctx, "lock:report", nil, func(ctx context.Context, _ *redislock.Lock) error {
		for ctx.Err() == nil {
			doOneStep(ctx)
		}

		return nil
	})
}

func main() {
	options, err := redis.ParseURL(os.Args[1])
	if err != nil {
		log.Fatal(err)
	}

	locker := redislock.New(redis.NewClient(options))
	if err := work(locker); err != nil {
		log.Fatal(err)
	}
}
