package redislock_test

// A call that does not wait for a lock still waits a moment for the server.

import (
	"context"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func TestEveryCallOutlastsTransientErrors(t *testing.T) {
	s, _ := setUp(t)

	failures := make(chan error, 2)
	locker := redislock.New(s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		select {
		case err := <-failures:
			return err
		default:
			return next(ctx, cmd)
		}
	}))

	for _, call := range everyCall(locker, obtain(t, locker, "k", nil)) {
		failures <- io.EOF
		failures <- serverError("LOADING the data set")

		ok(t, call())
		equal(t, len(failures), 0)
	}
	equal(t, s.holds("k"), false)
}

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

func TestARequestIsGivenUpAfterFiveLateGrants(t *testing.T) {
	s, _ := setUp(t)
	client, requests := s.counting(t, func(command string) bool {
		time.Sleep(5 * time.Millisecond)

		return strings.HasPrefix(command, "LOCK.REENTER")
	})

	_, err := redislock.Obtain(background, client, "k", 5*time.Millisecond, waiting)
	says(t, err, "ttl is too short")
	equal(t, requests.Load(), 5)
}
