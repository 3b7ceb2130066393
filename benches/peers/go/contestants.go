package main

import (
	"context"
	"math"
	"time"

	bsm "github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/redis/rueidis"
	"github.com/redis/rueidis/rueidislock"
	"redislock"
)

const (
	sharedKey = "contested"
	// Nobody is to lose a lock in the middle of a measurement.
	lease = 30 * time.Second
)

// acquire waits for the lock, and returns what releases it.
type acquire func(ctx context.Context, key string) (release func())

var contestants = map[string]func(url string) acquire{
	"redislock": func(url string) acquire {
		locker, options := redislock.New(client(url)), &redislock.Options{Wait: redislock.Forever}
		return func(ctx context.Context, key string) func() {
			lock := must(locker.Obtain(ctx, key, lease, options))
			return func() { must(0, lock.Release(ctx)) }
		}
	},
	"bsm/redislock": func(url string) acquire {
		// It has no pause by default. Its examples have this one.
		locker, options := bsm.New(client(url)), &bsm.Options{RetryStrategy: bsm.LinearBackoff(100 * time.Millisecond)}
		return func(ctx context.Context, key string) func() {
			lock := must(locker.Obtain(ctx, key, lease, options))
			return func() { must(0, lock.Release(ctx)) }
		}
	},
	"redsync": func(url string) acquire {
		locker := redsync.New(goredis.NewPool(client(url)))
		return func(ctx context.Context, key string) func() {
			mutex := locker.NewMutex(key, redsync.WithExpiry(lease), redsync.WithTries(math.MaxInt))
			must(0, mutex.LockContext(ctx))
			return func() { must(mutex.UnlockContext(ctx)) }
		}
	},
	"rueidislock": func(url string) acquire {
		locker := rueidisLocker(url)
		return func(ctx context.Context, key string) func() {
			_, release, err := locker.WithContext(ctx, key)
			return must(release, err)
		}
	},
}

// keep takes a lock that is renewed in the background, and returns a check that fails when the lock is lost.
type keep func(ctx context.Context, key string) (check func() error)

// holders are the contestants that can renew in the background.
var holders = map[string]func(url string) keep{
	"redislock": func(url string) keep {
		locker, options := redislock.New(client(url)), &redislock.Options{AutoRefresh: true}
		return func(ctx context.Context, key string) func() error {
			return must(locker.Obtain(ctx, key, lease, options)).Err
		}
	},
	"rueidislock": func(url string) keep {
		locker := rueidisLocker(url)
		return func(ctx context.Context, key string) func() error {
			whileHeld, _, err := locker.WithContext(ctx, key)
			return must(whileHeld, err).Err
		}
	},
}

func rueidisLocker(url string) rueidislock.Locker {
	return must(rueidislock.NewLocker(rueidislock.LockerOption{
		ClientOption: rueidis.MustParseURL(url), KeyMajority: 1, KeyValidity: lease, NoLoopTracking: true,
		// With its default of 20 ms, one slow reply can make it wait for a free lock.
		TryNextAfter: 5 * time.Second,
	}))
}

func client(url string) *redis.Client { return redis.NewClient(must(redis.ParseURL(url))) }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
