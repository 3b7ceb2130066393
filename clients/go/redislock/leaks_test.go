package redislock_test

// A program that takes millions of locks must not keep a callback, a timer or a goroutine for each of them.

import (
	"context"
	"runtime"
	"sync"
	"sync/atomic"
	"testing"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// serviceContext never ends, and counts the contexts that are derived from it and not cancelled yet.
type serviceContext struct {
	context.Context
	done     chan struct{}
	children atomic.Int64
}

func (c *serviceContext) Done() <-chan struct{} { return c.done }

// AfterFunc is how the package context registers a child.
func (c *serviceContext) AfterFunc(func()) (stop func() bool) {
	c.children.Add(1)

	return sync.OnceValue(func() bool {
		c.children.Add(-1)
		return true
	})
}

func TestNoCallLeavesACallbackOnTheCallersContext(t *testing.T) {
	s, _ := setUp(t)
	locker := redislock.NewWithConfig(s, redislock.Config{RetryFor: time.Hour})

	for name, call := range cancellableCalls(locker, obtain(t, locker, "k", nil)) {
		t.Run(name, func(t *testing.T) {
			service := &serviceContext{Context: background, done: make(chan struct{})}

			_, cancel := context.WithCancel(service)
			equal(t, service.children.Load(), 1)
			cancel()

			ok(t, call(service))
			until(t, func() bool { return service.children.Load() == 0 })
		})
	}
}

// requestData is a value of a context. A request and its lock refer to it for as long as anything refers to them.
type requestData struct{ body []byte }

type requestDataKey struct{}

// leavesNothingInMemory waits until the context of the work is garbage.
func leavesNothingInMemory(t *testing.T, work func(context.Context)) {
	t.Helper()

	data := &requestData{body: []byte("order 42")}
	reference := weak.Make(data)
	work(context.WithValue(background, requestDataKey{}, data))

	until(t, func() bool {
		runtime.GC()
		time.Sleep(100 * time.Millisecond)

		return reference.Value() == nil
	})
}

func TestAReleasedLockAndACancelledWaitAreGarbage(t *testing.T) {
	s, _ := setUp(t)
	locker := redislock.NewWithConfig(s, redislock.Config{OnEvent: func(redislock.Event) {}})

	// These keep the session and the mailbox open, whose end would free everything.
	obtain(t, locker, "taken", &redislock.Options{Wait: bound, Session: true})
	visit(t.Context(), locker, "taken", waiting)
	s.awaitWaiters(t, "taken", 1)

	leavesNothingInMemory(t, func(ctx context.Context) {
		ok(t, receive(t, visit(ctx, locker, "k", &redislock.Options{Wait: bound, Session: true, AutoRefresh: true})))
	})

	leavesNothingInMemory(t, func(ctx context.Context) {
		ctx, cancel := context.WithCancel(ctx)
		outcome := visit(ctx, locker, "taken", waiting)
		s.awaitWaiters(t, "taken", 2)

		cancel()
		wraps(t, receive(t, outcome), context.Canceled)
	})

	// With an open mailbox, this request has a ticket. It needs no outcome, because the lock is free.
	leavesNothingInMemory(t, func(ctx context.Context) {
		ok(t, locker.With(ctx, "k", waiting, func(context.Context, *redislock.Lock) error { return nil }))
	})
}

// goleak sees no timers. But a timer that is still set keeps its lock in memory, and these leases last an hour.
func TestALockThatHasEndedLeavesNoTimer(t *testing.T) {
	s, locker := setUp(t)

	for name, end := range map[string]func(*testing.T, *redislock.Lock){
		"released": func(t *testing.T, lock *redislock.Lock) { ok(t, lock.Release(background)) },
		"lost": func(t *testing.T, lock *redislock.Lock) {
			ok(t, s.Do(background, "LOCK.BREAK", lock.Key()).Err())
			wraps(t, lock.Refresh(background, time.Hour, nil), redislock.ErrNotObtained)
		},
	} {
		t.Run(name, func(t *testing.T) {
			leavesNothingInMemory(t, func(ctx context.Context) {
				lock, err := locker.Obtain(ctx, name, time.Hour, &redislock.Options{AutoRefresh: true})
				ok(t, err)

				end(t, lock)
			})
		})
	}
}

func TestRenewalsEndWithTheGoRedisClient(t *testing.T) {
	s, _ := setUp(t)
	client := redis.NewClient(&redis.Options{Addr: s.Options().Addr})

	leavesNothingInMemory(t, func(ctx context.Context) {
		_, err := redislock.Obtain(ctx, client, "k", 3*time.Second, &redislock.Options{AutoRefresh: true})
		ok(t, err)

		until(t, func() bool { return s.calls("lock.renew") > 0 })
		ok(t, client.Close())
	})
}

func TestAnAnsweredCommandDoesNotReloadTheSlotsOfACluster(t *testing.T) {
	s, _ := setUp(t)

	var loads atomic.Int64
	locker := redislock.New(closing(t, redis.NewClusterClient(&redis.ClusterOptions{
		ClusterSlots: func(ctx context.Context) ([]redis.ClusterSlot, error) {
			loads.Add(1)
			return s.allSlots(ctx)
		},
	})))
	ok(t, receive(t, visit(background, locker, "k", nil)))

	// A command without a reply reloads them after a second. A stall of the machine can cause that, but not each time.
	until(t, func() bool {
		before := loads.Load()
		ok(t, receive(t, visit(background, locker, "k", nil)))
		time.Sleep(1500 * time.Millisecond)

		return loads.Load() == before
	})
}
