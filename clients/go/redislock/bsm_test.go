package redislock_test

// What programs that were written for bsm/redislock rely on.

import (
	"context"
	"fmt"
	"io"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func TestANilLockIsNotHeld(t *testing.T) {
	var lock *redislock.Lock

	equal(t, errorOf(lock.TTL(background)), redislock.ErrLockNotHeld)
	equal(t, lock.Refresh(background, time.Hour, nil), redislock.ErrNotObtained)
}

func TestALockOfSeveralKeysKeepsTheirOrderAndReturnsACopy(t *testing.T) {
	s, locker := setUp(t)
	lock, err := locker.ObtainMulti(background, []string{"b", "c", "a"}, time.Hour, nil)
	ok(t, err)

	lock.Keys()[1] = "changed"
	equal(t, fmt.Sprint(lock.Keys()), "[b c a]")
	equal(t, lock.Key(), "b")

	ok(t, lock.Release(background))
	equal(t, s.DBSize(background).Val(), 0)
}

func TestRefreshRetriesAsItsStrategySays(t *testing.T) {
	s, _ := setUp(t)

	var failsNext atomic.Bool
	client := s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if failsNext.Swap(false) {
			return io.EOF
		}

		return next(ctx, cmd)
	})
	lock := obtain(t, redislock.NewWithConfig(client, redislock.Config{RetryFor: -1}), "k", nil)

	failsNext.Store(true)
	wraps(t, lock.Refresh(background, time.Hour, &redislock.Options{RetryStrategy: redislock.NoRetry()}), io.EOF)

	failsNext.Store(true)
	ok(t, lock.Refresh(background, time.Hour, &redislock.Options{RetryStrategy: redislock.LinearBackoff(time.Hour)}))
}

func TestWithADeadlineAStrategyWaitsForLongerThanOneTTL(t *testing.T) {
	_, locker := setUp(t)
	obtain(t, locker, "k", nil)

	ctx, cancel := context.WithTimeout(background, time.Second)
	defer cancel()

	endless := &redislock.Options{RetryStrategy: redislock.LinearBackoff(time.Hour)}
	wraps(t, errorOf(locker.Obtain(ctx, "k", 100*time.Millisecond, endless)), context.DeadlineExceeded)

	deadline, _ := ctx.Deadline()
	equal(t, time.Now().Before(deadline), false)
}

func TestThePausesOfTheStrategies(t *testing.T) {
	pauses := func(strategy redislock.RetryStrategy, count int) (all []time.Duration) {
		for range count {
			all = append(all, strategy.NextBackoff())
		}

		return all
	}

	equal(t, fmt.Sprint(pauses(redislock.NoRetry(), 1)), "[0s]")
	equal(t, fmt.Sprint(pauses(redislock.LinearBackoff(time.Second), 3)), "[1s 1s 1s]")
	equal(t, fmt.Sprint(pauses(redislock.ExponentialBackoff(0, 0), 3)), "[4ms 8ms 16ms]")

	// To double the pause so often would overflow.
	equal(t, pauses(redislock.ExponentialBackoff(0, time.Second), 100)[99], time.Second)
}
