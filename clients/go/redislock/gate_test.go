package redislock_test

// The gate limits the commands in flight. One that hangs or gives up must not block or fail the others.

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// withOneSlot returns a client whose gate has one slot for requests, and one for renewals and releases.
func (s *server) withOneSlot(t *testing.T, hook processHook) *redis.Client {
	client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr, PoolSize: 2}))
	client.AddHook(hook)

	return client
}

// releaseAtOnce returns when each call of Release has returned nil.
func releaseAtOnce(t *testing.T, locks []*redislock.Lock) {
	t.Helper()

	outcomes := make(chan error, len(locks))
	for _, lock := range locks {
		go func() { outcomes <- lock.Release(background) }()
	}

	for range locks {
		ok(t, receive(t, outcomes))
	}
}

func TestAReleaseThatHangsAfterALongWaitAtTheGateFreesItsSlot(t *testing.T) {
	s, _ := setUp(t)

	// Renewals are slow until the first release gets the slot. The connection of that release hangs.
	var renewals, releases atomic.Int64
	locker := redislock.New(s.withOneSlot(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		switch {
		case cmd.Name() == "lock.renew" && releases.Load() == 0:
			renewals.Add(1)
			time.Sleep(500 * time.Millisecond)
		case cmd.Name() == "lock.release" && releases.Add(1) == 1:
			<-t.Context().Done()
		}

		return next(ctx, cmd)
	}))
	held, released := obtain(t, locker, "held", nil), obtain(t, locker, "released", nil)

	// The release waits behind these for 6 seconds, which is longer than its timeout.
	for range 13 {
		go func() { _ = held.Refresh(background, time.Hour, nil) }()
	}
	until(t, func() bool { return renewals.Load() >= 2 })

	ok(t, released.Release(background))
	until(t, func() bool { return releases.Load() > 0 })

	ctx, cancel := context.WithTimeout(background, bound)
	defer cancel()

	ok(t, held.Refresh(ctx, time.Hour, waiting))
	s.awaitFree(t, "released")
}

func TestReleasesInABurstReturnBeforeTheirTurnAndReachTheServerLater(t *testing.T) {
	t.Parallel()

	// At one release a second, the last one would wait for longer than the test does.
	count := int(2 * bound / time.Second)

	for _, trouble := range []string{"slow", "silent"} {
		t.Run(trouble, func(t *testing.T) {
			s, _ := setUp(t)

			var isSlow atomic.Bool
			client := s.withOneSlot(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if isSlow.Load() {
					time.Sleep(time.Second)
				}

				return next(ctx, cmd)
			})

			log := &logFile{}
			events := make(chan redislock.EventKind, 2*count)
			locker := redislock.NewWithConfig(client, redislock.Config{
				Logger:  slog.New(slog.NewTextHandler(log, nil)),
				OnEvent: func(event redislock.Event) { events <- event.Kind },
			})

			var locks []*redislock.Lock
			for i := range count {
				locks = append(locks, obtain(t, locker, fmt.Sprint(i), nil))
				equal(t, receive(t, events), redislock.EventGranted)
			}

			isSlow.Store(true)
			if trouble == "silent" {
				ok(t, s.process.Signal(syscall.SIGSTOP))
			}
			releaseAtOnce(t, locks)

			isSlow.Store(false)
			ok(t, s.process.Signal(syscall.SIGCONT))

			for range count {
				equal(t, receive(t, events), redislock.EventReleased)
			}
			equal(t, s.DBSize(background).Val(), 0)

			until(t, func() bool { return log.count("a release has not reached the server") > 0 })
			equal(t, log.count("context"), 0)
		})
	}
}

func TestOneCallersDeadlineFailsNobodyElseAtTheGate(t *testing.T) {
	s, _ := setUp(t)

	// With ContextTimeoutEnabled, go-redis gives the caller's deadline to the socket.
	entered, enter := context.WithCancel(t.Context())
	defer enter()

	client := s.withOneSlot(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if cmd.Name() != "lock.reenter" || cmd.Args()[1] != "impatient" {
			return next(ctx, cmd)
		}

		enter()
		<-ctx.Done()

		return os.ErrDeadlineExceeded
	})
	locker := redislock.NewWithConfig(client, redislock.Config{RetryFor: -1})

	ctx, cancel := context.WithTimeout(background, time.Second)
	defer cancel()
	context.AfterFunc(ctx, enter)

	impatient := visit(ctx, locker, "impatient", nil)
	receive(t, entered.Done())

	ok(t, receive(t, visit(background, locker, "k", nil)))
	wraps(t, receive(t, impatient), context.DeadlineExceeded)
}
