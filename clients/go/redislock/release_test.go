package redislock_test

// Which commands must stop when a lock has ended, when it is refreshed again, or when its client is closed.

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func TestALockThatHasEndedIsNotRenewedAndIsReleasedOnce(t *testing.T) {
	s, _ := setUp(t)
	client, commands := s.counting(t, func(command string) bool { return strings.HasPrefix(command, "LOCK.") })
	locker := redislock.New(client)

	// The server still has this lease, so a renewal would extend it.
	lock := obtain(t, locker, "lost", &redislock.Options{MaxHold: 10 * time.Millisecond})
	receive(t, lock.Lost())
	equal(t, lock.Refresh(background, 2*time.Hour, nil), redislock.ErrNotObtained)
	equal(t, s.PTTL(background, "lost").Val().Round(time.Hour), time.Hour)

	lock = obtain(t, locker, "released", nil)
	ok(t, lock.Release(background))

	before := commands.Load()
	equal(t, lock.Release(background), redislock.ErrLockNotHeld)
	equal(t, commands.Load(), before)
}

func TestAFailedReleaseIsRetriedForTheTTLOfTheLastRefresh(t *testing.T) {
	const firstTTL = 3 * time.Second

	s, _ := setUp(t)
	locker := redislock.NewWithConfig(s.Client, redislock.Config{RetryFor: -1})
	lock, err := locker.Obtain(background, "k", firstTTL, nil)
	ok(t, err)
	ok(t, lock.Refresh(background, time.Hour, nil))

	// The server refuses the release until well after the first TTL.
	ok(t, s.ConfigSet(background, "min-replicas-to-write", "1").Err())
	ok(t, lock.Release(background))
	time.Sleep(firstTTL + 2*time.Second)
	equal(t, s.Exists(background, "k").Val(), 1)

	ok(t, s.ConfigSet(background, "min-replicas-to-write", "0").Err())
	s.awaitFree(t, "k")
}

// extendedInBackground returns a lock for an hour that has to be renewed, since a renewal for ttl may still arrive.
func (n *lateNetwork) extendedInBackground(t *testing.T, ttl time.Duration) *redislock.Lock {
	n.keepsRenewal.Store(true)
	lock := n.takeOver(t, ttl, nil)
	ok(t, lock.Refresh(background, time.Hour, nil))

	return lock
}

func TestARefreshStopsTheBackgroundRenewalsOfTheOneBefore(t *testing.T) {
	const ttl = 8 * time.Second

	network := newLateNetwork(t)
	lock := network.extendedInBackground(t, ttl)

	ok(t, lock.Refresh(background, ttl, nil))
	network.server.awaitFree(t, "k")
}

func TestRepeatedRenewalsAndReleasesStopWhenTheGoRedisClientIsClosed(t *testing.T) {
	network := newLateNetwork(t)

	var failures atomic.Int64
	network.client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, cmd)
		if strings.HasPrefix(cmd.Name(), "lock.") && errors.Is(err, redis.ErrClosed) {
			failures.Add(1)
		}

		return err
	}))

	extended := network.extendedInBackground(t, 8*time.Second)

	// After a request without a reply, the release is repeated from time to time.
	network.losesGrant.Store(true)
	ok(t, receive(t, visitAll(background, network.client, waiting, "a", "b")))

	ok(t, network.client.Close())
	receive(t, extended.Lost())
	equal(t, failures.Load(), 0)
}
