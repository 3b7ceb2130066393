package redislock_test

import (
	"context"
	"fmt"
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

func TestCloseEndsWaitsAndLeavesHeldLocksAlone(t *testing.T) {
	s, locker := setUp(t)
	held := obtain(t, locker, "k", nil)

	var outcomes []<-chan error
	for range 5 {
		outcomes = append(outcomes, visit(background, locker, "k", waiting))
	}
	s.awaitWaiters(t, "k", 5)

	ofAnother := visit(background, redislock.New(s.Client), "k", waiting)
	s.awaitWaiters(t, "k", 6)

	ok(t, locker.Close())
	equal(t, len(s.queue("k")), 1)

	for _, outcome := range outcomes {
		equal(t, receive(t, outcome), redislock.ErrClosed)
	}
	equal(t, receive(t, visit(background, locker, "free", nil)), redislock.ErrClosed)

	ok(t, held.Refresh(background, time.Hour, nil))
	ok(t, held.Release(background))
	ok(t, receive(t, ofAnother))

	ok(t, locker.Close())
	until(t, func() bool { return s.privateConnections() == 0 })
}

func TestAShutdownLeavesNoLockBehind(t *testing.T) {
	s, _ := setUp(t)
	client := redis.NewClient(&redis.Options{Addr: s.Options().Addr})
	locker := redislock.New(client)

	ctx, shutDown := context.WithCancel(background)
	var workers sync.WaitGroup

	for i := range 320 {
		workers.Go(func() {
			for ctx.Err() == nil {
				<-visit(ctx, locker, fmt.Sprint(i%80), waiting)
			}
		})
	}
	until(t, func() bool { return s.calls("lock.release") > 500 })

	shutDown()
	workers.Wait()
	ok(t, locker.Close())
	ok(t, client.Close())

	equal(t, s.DBSize(background).Val(), 0)
}

// lateOutcome is a socket that delays the outcome "granted", and tells when it has served to close a mailbox.
type lateOutcome struct {
	net.Conn
	delay         func()
	closesMailbox atomic.Bool
	mailboxClosed *atomic.Bool
}

func (l *lateOutcome) Write(request []byte) (int, error) {
	if strings.Contains(string(request), "CLOSE") {
		l.closesMailbox.Store(true)
	}

	return l.Conn.Write(request)
}

func (l *lateOutcome) Read(buffer []byte) (int, error) {
	count, err := l.Conn.Read(buffer)
	if strings.Contains(string(buffer[:count]), "granted") {
		l.delay()
	}

	return count, err
}

func (l *lateOutcome) Close() error {
	if l.closesMailbox.Load() {
		l.mailboxClosed.Store(true)
	}

	return l.Conn.Close()
}

func TestClosingTheGoRedisClientLeavesAHeldLockAlone(t *testing.T) {
	s, locker := setUp(t)
	holder := obtain(t, locker, "k", nil)

	var mailboxClosed atomic.Bool
	outcomeUnsent, noteOutcome := context.WithTimeout(t.Context(), bound)
	defer noteOutcome()
	delayed, endDelay := context.WithCancel(t.Context())
	defer endDelay()

	delay := func() {
		noteOutcome()
		<-delayed.Done()
	}
	client := s.dialing(t, func(socket net.Conn) net.Conn {
		return &lateOutcome{Conn: socket, delay: delay, mailboxClosed: &mailboxClosed}
	})

	// The reply PENDING is lost, so the waiter learns of its grant by asking again, and not from the outcome.
	client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, cmd)
		if !strings.Contains(cmd.String(), "PENDING") {
			return err
		}

		_ = holder.Release(background)
		<-outcomeUnsent.Done()

		return io.EOF
	}))

	lock := obtain(t, redislock.New(client), "k", waiting)
	equal(t, outcomeUnsent.Err(), context.Canceled)

	ok(t, client.Close())
	endDelay()
	until(t, mailboxClosed.Load)

	ok(t, lock.Err())
	equal(t, s.holds("k"), true)
}

func TestCloseSaysWhenAReleaseIsUnfinished(t *testing.T) {
	s, locker := setUp(t)
	obtain(t, locker, "k", nil)
	visit(background, locker, "k", waiting)
	s.awaitWaiters(t, "k", 1)

	ok(t, s.process.Signal(syscall.SIGSTOP))
	says(t, locker.Close(), "releases are unfinished")
}

func TestDoneIsClosedByAReleaseAndByALoss(t *testing.T) {
	s, locker := setUp(t)

	released := obtain(t, locker, "released", nil)
	select {
	case <-released.Done():
		t.Fatal("a lock that is held is done")
	default:
	}

	ok(t, released.Release(background))
	receive(t, released.Done())

	lost := obtain(t, locker, "lost", nil)
	ok(t, s.Del(background, "lost").Err())
	equal(t, lost.Refresh(background, time.Hour, nil), redislock.ErrNotObtained)
	receive(t, lost.Done())
}

func TestCloseWaitsForAReleaseThatIsOnItsWay(t *testing.T) {
	s, _ := setUp(t)

	sending := make(chan struct{}, 1)
	locker := redislock.New(s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if cmd.Name() == "lock.release" {
			sending <- struct{}{}
			time.Sleep(300 * time.Millisecond)
		}

		return next(ctx, cmd)
	}))
	lock := obtain(t, locker, "k", nil)

	outcome := make(chan error, 1)
	go func() { outcome <- lock.Release(background) }()
	receive(t, sending)

	ok(t, locker.Close())
	equal(t, s.holds("k"), false)
	ok(t, receive(t, outcome))
}

func TestCloseWaitsForTheLastEvent(t *testing.T) {
	s, _ := setUp(t)

	// Close waits only for a second, which a stall of the machine can use up, but not each time.
	until(t, func() bool {
		var events atomic.Int64
		locker := redislock.NewWithConfig(s, redislock.Config{OnEvent: func(redislock.Event) {
			time.Sleep(200 * time.Millisecond)
			events.Add(1)
		}})

		ok(t, receive(t, visit(background, locker, "k", nil)))
		ok(t, locker.Close())

		return events.Load() == 2
	})
}

func TestCloseRefusesATakeOverAndStopsNoRenewal(t *testing.T) {
	s, locker := setUp(t)
	lock, err := locker.Obtain(background, "k", 9*time.Second, &redislock.Options{AutoRefresh: true})
	ok(t, err)
	token := obtain(t, locker, "other", nil).Token()

	ok(t, locker.Close())
	equal(t, errorOf(locker.TakeOver(background, "other", token, time.Hour, nil)), redislock.ErrClosed)

	until(t, func() bool { return s.calls("lock.renew") > 0 })
	ok(t, lock.Release(background))
	ok(t, errorOf(redislock.New(s).TakeOver(background, "other", token, time.Hour, nil)))
}
