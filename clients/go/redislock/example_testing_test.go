package redislock_test

import (
	"context"
	"errors"
	"fmt"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// Exclusively is all that the application knows of locks.
type Exclusively func(ctx context.Context, key string, work func(ctx context.Context, fence int64) error) error

func onServer(locker *redislock.Client) Exclusively {
	return func(ctx context.Context, key string, work func(context.Context, int64) error) error {
		return locker.With(ctx, key, nil, func(ctx context.Context, lock *redislock.Lock) error {
			return work(ctx, lock.Fence())
		})
	}
}

func granting(ctx context.Context, _ string, work func(context.Context, int64) error) error {
	return work(ctx, 1)
}

func failingWith(err error) Exclusively {
	return func(context.Context, string, func(context.Context, int64) error) error { return err }
}

// ship is the code under test.
func ship(ctx context.Context, exclusively Exclusively) string {
	err := exclusively(ctx, "lock:order:44", func(ctx context.Context, _ int64) error { return ctx.Err() })

	switch {
	case err == nil:
		return "shipped"
	case errors.Is(err, redislock.ErrNotObtained):
		return "somebody else ships"
	case errors.Is(err, redislock.ErrLockNotHeld):
		return "check for a second shipment"
	case redislock.IsTransient(err):
		return "try later"
	}

	return err.Error()
}

// Unit tests need no server if the application takes its locks through a type of its own.
func Example_unitTests() {
	ctx := context.Background()

	fmt.Println(ship(ctx, granting))
	fmt.Println(ship(ctx, failingWith(redislock.ErrNotObtained)))
	fmt.Println(ship(ctx, failingWith(redislock.ErrLockNotHeld)))
	fmt.Println(ship(ctx, failingWith(redis.ErrPoolTimeout)))

	// Production runs the same code.
	client := redis.NewClient(&redis.Options{Addr: address})
	defer client.Close()

	fmt.Println(ship(ctx, onServer(redislock.New(client))))
	// Output:
	// shipped
	// somebody else ships
	// check for a second shipment
	// try later
	// shipped
}
