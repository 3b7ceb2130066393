package redislock_test

// A call that does not wait for a lock still waits a moment for the server.

import (
	"context"
	"io"
	"net"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func TestAGuardedWriteIsRepeatedOnlyIfItGotNoConnection(t *testing.T) {
	s, _ := setUp(t)

	var tries atomic.Int64
	failures := []error{&net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}, redis.ErrPoolTimeout, io.EOF}
	client := s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if cmd.Name() != "lock.guard" {
			return next(ctx, cmd)
		}

		return failures[tries.Add(1)-1]
	})

	wraps(t, obtain(t, redislock.New(client), "k", nil).Guarded(background, "INCR", "count").Err(), io.EOF)
	equal(t, tries.Load(), 3)
}

func TestATryFindsTheSuccessorOfADeadNode(t *testing.T) {
	t.Parallel()

	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGSTOP} {
		t.Run(signal.String(), func(t *testing.T) {
			dead, _ := setUp(t)
			successor := startServer(t, withModule())

			var primary atomic.Pointer[server]
			primary.Store(dead)
			slots := func(ctx context.Context) ([]redis.ClusterSlot, error) { return primary.Load().allSlots(ctx) }

			locker := redislock.New(closing(t, redis.NewClusterClient(&redis.ClusterOptions{ClusterSlots: slots})))
			ok(t, receive(t, visit(background, locker, "k", nil)))

			ok(t, dead.process.Signal(signal))
			primary.Store(successor)

			obtain(t, locker, "k", nil)
			equal(t, successor.holds("k"), true)
		})
	}
}

func TestTheProgramDecidesWhetherACallIsRepeated(t *testing.T) {
	s, _ := setUp(t)
	loading := serverError("LOADING the data set")

	for name, test := range map[string]struct {
		options    *redis.Options
		retryFor   time.Duration
		failure    error
		isRepeated bool
	}{
		"default":                 {options: &redis.Options{}, failure: io.EOF, isRepeated: true},
		"no retries":              {options: &redis.Options{MaxRetries: -1}, failure: io.EOF},
		"short timeout":           {options: &redis.Options{DialTimeout: 900 * time.Millisecond}, failure: io.EOF},
		"no retries and a reply":  {options: &redis.Options{MaxRetries: -1}, failure: loading, isRepeated: true},
		"no retries and RetryFor": {options: &redis.Options{MaxRetries: -1}, retryFor: bound, failure: io.EOF, isRepeated: true},
		"one attempt":             {options: &redis.Options{}, retryFor: -1, failure: loading},
	} {
		t.Run(name, func(t *testing.T) {
			var failsNext atomic.Bool

			test.options.Addr = s.Options().Addr
			client := closing(t, redis.NewClient(test.options))
			client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
				if failsNext.Swap(false) {
					return test.failure
				}

				return next(ctx, cmd)
			}))

			locker := redislock.NewWithConfig(client, redislock.Config{RetryFor: test.retryFor})
			calls := everyCall(locker, obtain(t, locker, "k", waiting))

			for i, call := range calls {
				failsNext.Store(true)

				if isRelease := i == len(calls)-1; isRelease || test.isRepeated {
					ok(t, call())
				} else {
					wraps(t, call(), test.failure)
				}
			}

			s.awaitFree(t, "k")
			ok(t, s.Del(background, "free").Err())
		})
	}
}

func TestRetryForEndsTheWaitForASilentServer(t *testing.T) {
	s, _ := setUp(t)

	// The server answers well within the default time.
	var isSlow atomic.Bool
	client := s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if isSlow.Load() {
			time.Sleep(4 * time.Second)
		}

		return next(ctx, cmd)
	})

	locker := redislock.NewWithConfig(client, redislock.Config{RetryFor: 50 * time.Millisecond})
	calls := everyCall(locker, obtain(t, locker, "k", waiting))
	isSlow.Store(true)

	for _, call := range calls[:len(calls)-1] {
		err := call()
		isNoRefusal(t, err, "did not answer")
		equal(t, redislock.IsTransient(err), true)
	}
	for _, opt := range []*redislock.Options{{Wait: time.Millisecond}, {RetryStrategy: redislock.NoRetry()}} {
		isNoRefusal(t, receive(t, visit(background, locker, "free", opt)), "did not answer")
	}

	ok(t, calls[len(calls)-1]())
	equal(t, s.holds("k"), true)
	s.awaitFree(t, "k")
	s.awaitFree(t, "free")
}

func TestOnlyOutagesAreTransient(t *testing.T) {
	s, locker := setUp(t)
	obtain(t, locker, "k", nil)
	ok(t, s.Set(background, "text", "x", 0).Err())

	cancelled, cancel := context.WithCancel(background)
	cancel()

	for _, err := range []error{
		nil,
		redislock.ErrClosed,
		redislock.ErrLockNotHeld,
		<-visit(background, locker, "k", nil),
		<-visit(background, locker, "", nil),
		<-visit(background, locker, "text", nil),
		<-visit(cancelled, locker, "free", nil),
	} {
		equal(t, redislock.IsTransient(err), false)
	}

	nobody := []string{t.TempDir() + "/nobody"}
	for _, client := range []redis.UniversalClient{
		redis.NewClient(&redis.Options{Addr: nobody[0], MaxRetries: -1}),
		redis.NewClusterClient(&redis.ClusterOptions{Addrs: nobody, MaxRedirects: -1}),
		redis.NewFailoverClient(&redis.FailoverOptions{MasterName: "locks", SentinelAddrs: nobody, MaxRetries: -1}),
	} {
		if err := <-visit(background, redislock.New(closing(t, client)), "k", nil); !redislock.IsTransient(err) {
			t.Error("not transient:", err)
		}
	}
}

func TestAnOutageDoesNotLengthenAWait(t *testing.T) {
	s, _ := setUp(t)

	var failsNext atomic.Bool
	locker := redislock.New(s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if !failsNext.Swap(false) {
			return next(ctx, cmd)
		}

		time.Sleep(2 * time.Millisecond)

		return io.EOF
	}))

	failsNext.Store(true)
	wraps(t, receive(t, visit(background, locker, "k", &redislock.Options{Wait: time.Millisecond})), io.EOF)

	failsNext.Store(true)
	ok(t, receive(t, visit(background, locker, "k", &redislock.Options{RetryStrategy: redislock.NoRetry()})))
}
