package redislock_test

// Each test plays a public report about another lock for Go.

import (
	"bytes"
	"context"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"redislock"
)

// redis/go-redis#2556, go-redsync/redsync#164
func TestCancelEndsAWaitWithoutTheServerAndIsNoPlainRefusal(t *testing.T) {
	s, locker := setUp(t)
	obtain(t, locker, "k", nil)
	equal(t, receive(t, visit(background, locker, "k", &redislock.Options{Wait: time.Millisecond})), redislock.ErrNotObtained)
	ctx, cancel := context.WithCancel(background)
	outcome := visit(ctx, locker, "k", waiting)
	s.awaitWaiters(t, "k", 1)
	ok(t, s.process.Signal(syscall.SIGSTOP))
	cancel()
	wraps(t, receive(t, outcome), redislock.ErrNotObtained, context.Canceled)
	ok(t, s.process.Signal(syscall.SIGCONT))
	s.awaitWaiters(t, "k", 0)
}

// blnkfinance/blnk#354
func TestReleaseWorksWithACancelledContext(t *testing.T) {
	s, locker := setUp(t)
	ctx, cancel := context.WithCancel(background)
	lock, err := locker.Obtain(ctx, "k", time.Hour, nil)
	cancel()
	ok(t, err)
	ok(t, lock.Release(ctx))
	equal(t, s.holds("k"), false)
}

// deaf is a socket that gets no more replies once it has asked for a lock.
type deaf struct {
	net.Conn
	asked bool
	end   <-chan struct{}
}

func (d *deaf) Write(request []byte) (int, error) {
	d.asked = d.asked || bytes.Contains(request, []byte("LOCK.REENTER"))
	return d.Conn.Write(request)
}

func (d *deaf) Read(buffer []byte) (int, error) {
	if d.asked {
		<-d.end
		return 0, io.EOF
	}
	return d.Conn.Read(buffer)
}

// redis/rueidis#1010
func TestCancelBetweenGrantAndReplyFreesTheLock(t *testing.T) {
	s, _ := setUp(t)
	client := s.dialing(t, func(socket net.Conn) net.Conn { return &deaf{Conn: socket, end: t.Context().Done()} })
	ctx, cancel := context.WithCancel(background)
	outcome := visit(ctx, redislock.New(client), "k", waiting)
	until(t, func() bool { return s.holds("k") })
	cancel()
	wraps(t, receive(t, outcome), context.Canceled)
	s.awaitFree(t, "k")
}

// bsm/redislock#79
func TestADeadlineGivesBothErrors(t *testing.T) {
	s, locker := setUp(t)
	obtain(t, locker, "k", nil)
	endless := &redislock.Options{RetryStrategy: redislock.LinearBackoff(10 * time.Millisecond)}
	// It is a refusal only if the server has answered by then, so the time must outlast a stall.
	const limit = 8 * time.Second
	ctx, cancel := context.WithTimeout(background, limit)
	defer cancel()
	withDeadline := visit(ctx, locker, "k", endless)
	_, err := locker.Obtain(background, "k", limit, endless)
	wraps(t, err, redislock.ErrNotObtained, context.DeadlineExceeded)
	wraps(t, receive(t, withDeadline), redislock.ErrNotObtained, context.DeadlineExceeded)
	s.awaitWaiters(t, "k", 0)
}

// go-redsync/redsync#158
func TestTheWorkEndsWhenARenewalFindsTheLockTaken(t *testing.T) {
	s, locker := setUp(t)
	err := locker.With(background, "k", &redislock.Options{TTL: 9 * time.Second}, func(ctx context.Context, _ *redislock.Lock) error {
		step, cancel := context.WithCancel(ctx)
		defer cancel()
		ok(t, s.Do(ctx, "LOCK.BREAK", "k").Err())
		receive(t, step.Done())
		says(t, context.Cause(ctx), "the server says that it is not held")
		return step.Err()
	})
	wraps(t, err, redislock.ErrLockNotHeld, context.Canceled)
}

// redis/rueidis#630
func TestASlowServerGrantsAll(t *testing.T) {
	s, locker := setUp(t)
	ok(t, s.process.Signal(syscall.SIGSTOP))
	var outcomes []<-chan error
	for key := 'a'; key <= 'z'; key++ {
		outcomes = append(outcomes, visit(background, locker, string(key), nil))
	}
	time.Sleep(200 * time.Millisecond)
	ok(t, s.process.Signal(syscall.SIGCONT))
	for _, outcome := range outcomes {
		ok(t, receive(t, outcome))
	}
	equal(t, s.DBSize(background).Val(), 0)
}

// valkey-io/valkey#2599
func TestAWaitEndsThoughTheServerHangs(t *testing.T) {
	s, locker := setUp(t)
	obtain(t, locker, "k", nil)
	outcome := visit(background, locker, "k", &redislock.Options{Wait: 5 * time.Second})
	s.awaitWaiters(t, "k", 1)

	// After one more round trip, the server has also told the waiter that it is queued.
	ok(t, s.Ping(background).Err())
	ok(t, s.process.Signal(syscall.SIGSTOP))

	err := receive(t, outcome)
	says(t, err, "did not answer")
	equal(t, errors.Is(err, redislock.ErrNotObtained), false)
}
