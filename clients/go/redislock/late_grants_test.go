package redislock_test

// A grant can come after its request was given up. It must be released, unless the program holds that lock by now.

import (
	"bytes"
	"context"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// lateRequest is a socket that delays a request for a lock.
type lateRequest struct {
	net.Conn
	delay func()
}

func (l lateRequest) Write(request []byte) (int, error) {
	if bytes.Contains(request, []byte("LOCK.REENTER")) {
		l.delay()
	}

	return l.Conn.Write(request)
}

func TestACancelledRequestThatArrivesAfterItsReleaseIsReleasedAgain(t *testing.T) {
	s, _ := setUp(t)

	ctx, cancel := context.WithCancel(background)
	defer cancel()
	delayed, endDelay := context.WithCancel(t.Context())
	defer endDelay()

	delay := func() {
		cancel()
		<-delayed.Done()
	}
	client := s.dialing(t, func(socket net.Conn) net.Conn { return lateRequest{Conn: socket, delay: delay} })

	wraps(t, receive(t, visit(ctx, redislock.New(client), "k", nil)), context.Canceled)
	until(t, func() bool { return s.calls("lock.release") > 0 })

	endDelay()
	until(t, func() bool { return s.calls("lock.reenter") > 0 })
	s.awaitFree(t, "k")
}

func TestALateOutcomeLeavesAHeldLockAlone(t *testing.T) {
	s, direct := setUp(t)
	holder := obtain(t, direct, "k", nil)

	outcomeUnread, noteOutcome := context.WithTimeout(t.Context(), bound)
	defer noteOutcome()
	delayed, endDelay := context.WithCancel(t.Context())
	defer endDelay()

	delay := func() {
		noteOutcome()
		<-delayed.Done()
	}
	client := s.dialing(t, func(socket net.Conn) net.Conn {
		return &lateOutcome{Conn: socket, delay: delay, mailboxClosed: &atomic.Bool{}}
	})

	// The first reply PENDING is lost, so the waiter learns of its grant by asking again.
	client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, cmd)
		if outcomeUnread.Err() != nil || !strings.Contains(cmd.String(), "PENDING") {
			return err
		}

		_ = holder.Release(background)
		<-outcomeUnread.Done()

		return io.EOF
	}))

	locker := redislock.New(client)
	lock := obtain(t, locker, "k", waiting)
	equal(t, outcomeUnread.Err(), context.Canceled)
	endDelay()

	// Outcomes are read in order, so the late one has been handled after this hand-off. Close waits for any release.
	handOff(t, client, s, "other", 1, waiting)
	ok(t, locker.Close())

	equal(t, s.holds("k"), true)
	ok(t, lock.Release(background))
}
