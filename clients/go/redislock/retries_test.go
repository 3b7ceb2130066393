package redislock_test

// A call that does not wait for a lock still waits a moment for the server.

import (
	"context"
	"io"
	"net"
	"strings"
	"sync"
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

func TestBothWordingsOfTooManyClientsAreRetried(t *testing.T) {
	s, _ := setUp(t)

	for _, refusal := range []serverError{
		"ERR max number of clients reached",
		"ERR max number of clients + cluster connections reached",
	} {
		var refused sync.Map
		locker := redislock.New(s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			_, isRepeated := refused.LoadOrStore(cmd.Name(), true)

			switch {
			case !isRepeated && strings.HasPrefix(cmd.Name(), "lock."):
				return refusal
			case cmd.Name() == "lock.guard":
				// Redis 6.2 would refuse the command.
				return nil
			}

			return next(ctx, cmd)
		}))

		lock := obtain(t, locker, "k", nil)
		ok(t, lock.Guarded(background, "INCR", "count").Err())
		ok(t, lock.Release(background))
		equal(t, s.holds("k"), false)
		equal(t, redislock.IsTransient(refusal), true)
	}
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

func TestWhichSettingsFailFast(t *testing.T) {
	s, _ := setUp(t)
	address := s.Options().Addr
	refused := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}

	for _, client := range []redis.UniversalClient{
		redis.NewClient(&redis.Options{Addr: address, MaxRetries: -1}),
		redis.NewClient(&redis.Options{Addr: address, DialTimeout: 900 * time.Millisecond}),
		redis.NewClusterClient(&redis.ClusterOptions{ClusterSlots: s.allSlots, MaxRedirects: -1}),
	} {
		failures := make(chan error, 3)
		closing(t, client).AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
			select {
			case failure := <-failures:
				return failure
			default:
				return next(ctx, cmd)
			}
		}))
		locker := redislock.New(client)

		failures <- io.EOF
		failures <- serverError("LOADING the data set")
		failures <- refused
		wraps(t, <-visit(background, locker, "k", nil), refused)

		token := obtain(t, locker, "k", nil).Token()
		failures <- refused
		lock, err := locker.TakeOver(background, "k", token, time.Hour, nil)
		ok(t, err)
		ok(t, lock.Release(background))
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
