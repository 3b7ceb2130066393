package redislock_test

// What a program is told when the server can't grant or renew a lock.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func isNoRefusal(t *testing.T, err error, cause string) {
	t.Helper()
	says(t, err, cause)

	if errors.Is(err, redislock.ErrNotObtained) {
		t.Fatalf("an outage counts as a refusal: %v", err)
	}
}

func TestAServerThatRefusesWritesIsNoRefusal(t *testing.T) {
	t.Parallel()

	for code, setting := range map[string]string{"OOM": "maxmemory", "NOREPLICAS": "min-replicas-to-write"} {
		t.Run(code, func(t *testing.T) {
			s, locker := setUp(t)
			ok(t, s.ConfigSet(background, setting, "1").Err())

			var outcomes []<-chan error
			for _, opt := range []*redislock.Options{
				nil,
				{Wait: 100 * time.Millisecond},
				{RetryStrategy: redislock.LimitRetry(redislock.LinearBackoff(time.Millisecond), 3)},
			} {
				outcomes = append(outcomes, visit(background, locker, "k", opt))
			}
			for _, outcome := range outcomes {
				isNoRefusal(t, receive(t, outcome), code)
			}

			ok(t, s.ConfigSet(background, setting, "0").Err())
			ok(t, receive(t, visit(background, locker, "k", nil)))
		})
	}
}

func TestADeadlineWithAHungServerIsNoRefusal(t *testing.T) {
	s, locker := setUp(t)
	ok(t, s.process.Signal(syscall.SIGSTOP))

	ctx, cancel := context.WithTimeout(background, 400*time.Millisecond)
	defer cancel()

	err := receive(t, visit(ctx, locker, "k", waiting))
	isNoRefusal(t, err, "did not answer")
	wraps(t, err, context.DeadlineExceeded)

	ok(t, s.process.Signal(syscall.SIGCONT))
	ok(t, receive(t, visit(background, locker, "k", waiting)))
}

func TestACrowdDoesNotWaitForAHungServerOneByOne(t *testing.T) {
	s, _ := setUp(t)
	locker := redislock.New(closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr, PoolSize: 2})))
	ok(t, s.process.Signal(syscall.SIGSTOP))

	failures := make(chan struct{})
	go func() {
		defer close(failures)

		var outcomes []<-chan error
		for i := range 200 {
			outcomes = append(outcomes, visit(background, locker, fmt.Sprint(i), nil))
		}

		for _, outcome := range outcomes {
			if err := <-outcome; err == nil || errors.Is(err, redislock.ErrNotObtained) {
				t.Error("a hung server is reported as", err)
			}
		}
	}()

	receive(t, failures)
}

func TestARequestThatWasNeverSentIsNotReleased(t *testing.T) {
	s, _ := setUp(t)

	var isUp atomic.Bool
	var releases atomic.Int64
	nowhere := t.TempDir() + "/nobody"

	client := closing(t, redis.NewClient(&redis.Options{
		Addr: s.Options().Addr,
		Dialer: func(_ context.Context, network, address string) (net.Conn, error) {
			if isUp.Load() {
				return net.Dial(network, address)
			}

			return net.Dial("unix", nowhere)
		},
	}))
	client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if cmd.Name() == "lock.release" {
			releases.Add(1)
		}

		return next(ctx, cmd)
	}))

	var outcomes []<-chan error
	for i := range 300 {
		// Some give up while go-redis is still dialing.
		ctx, cancel := context.WithTimeout(background, time.Duration(i)*10*time.Millisecond)
		defer cancel()

		outcomes = append(outcomes, visit(ctx, redislock.New(client), "k", nil))
	}
	for _, outcome := range outcomes {
		isNoRefusal(t, receive(t, outcome), "")
	}

	isUp.Store(true)
	ok(t, receive(t, visit(background, redislock.New(client), "k", waiting)))
	equal(t, releases.Load(), 1)
}

// keeper is a socket that keeps the first renewal for later, and breaks.
type keeper struct {
	net.Conn
	once *sync.Once
	kept chan string
}

func (k keeper) Write(request []byte) (count int, err error) {
	if strings.Contains(string(request), "LOCK.RENEW") {
		k.once.Do(func() {
			k.kept <- string(request)
			err = os.ErrDeadlineExceeded
		})
	}
	if err != nil {
		return 0, err
	}

	return k.Conn.Write(request)
}

func TestARefreshHoldsThoughAShorterOneIsUnanswered(t *testing.T) {
	const short = 9 * time.Second

	s, _ := setUp(t)
	once, kept := &sync.Once{}, make(chan string, 1)
	client := s.dialing(t, func(socket net.Conn) net.Conn { return keeper{Conn: socket, once: once, kept: kept} })
	lock := obtain(t, redislock.New(client), "k", nil)

	// The first copy of this renewal gets no answer.
	ok(t, lock.Refresh(background, short, nil))
	ok(t, lock.Refresh(background, time.Hour, nil))

	// The short renewal arrives after all.
	late, err := net.Dial("tcp", s.Options().Addr)
	ok(t, err)
	_, err = io.WriteString(late, receive(t, kept)+"QUIT\r\n")
	ok(t, err)
	replies, err := io.ReadAll(late)
	ok(t, errors.Join(err, late.Close()))
	says(t, string(replies), fmt.Sprint(lock.Fence()))

	time.Sleep(short + time.Second)
	ok(t, lock.Release(background))
}

func TestARefreshCountsInFullOnceTheShorterOneIsAnswered(t *testing.T) {
	s, locker := setUp(t)
	lock := obtain(t, locker, "k", nil)
	ok(t, s.process.Signal(syscall.SIGSTOP))

	ctx, cancel := context.WithTimeout(background, 100*time.Millisecond)
	defer cancel()
	wraps(t, lock.Refresh(ctx, 10*time.Minute, nil), context.DeadlineExceeded)

	ok(t, s.process.Signal(syscall.SIGCONT))
	until(t, func() bool {
		ok(t, lock.Refresh(background, time.Hour, nil))
		left, err := lock.TTL(background)

		return err == nil && left > 50*time.Minute
	})
}

func TestAPositionThatCouldNotBeWithdrawnHoldsNothing(t *testing.T) {
	s, locker := setUp(t)
	holder := obtain(t, locker, "k", nil)

	const ttl = 2 * time.Second
	var refusesReleases atomic.Bool
	client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr}))
	client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if cmd.Name() == "lock.release" && refusesReleases.Load() {
			return redis.ErrPoolTimeout
		}

		return next(ctx, cmd)
	}))

	// This waiter keeps the mailbox open.
	other := obtain(t, locker, "other", nil)
	otherOutcome := visit(background, redislock.New(client), "other", waiting)
	s.awaitWaiters(t, "other", 1)

	quitter := redislock.New(client)
	outcome := make(chan error, 1)
	go func() {
		_, err := quitter.Obtain(background, "k", ttl, waiting)
		outcome <- err
	}()
	s.awaitWaiters(t, "k", 1)

	refusesReleases.Store(true)
	_ = quitter.Close()
	wraps(t, receive(t, outcome), redislock.ErrClosed)
	until(t, func() bool { return quitter.Close() == nil })
	s.awaitWaiters(t, "k", 1)

	refusesReleases.Store(false)
	ok(t, holder.Release(background))
	until(t, func() bool { return s.calls("lock.release") >= 2 })
	equal(t, s.holds("k"), false)

	ok(t, other.Release(background))
	ok(t, receive(t, otherOutcome))
}

func TestAWaitLeavesAClusterNodeThatHangs(t *testing.T) {
	hung, locker := setUp(t)
	successor := startServer(t, withModule())
	obtain(t, locker, "k", nil)

	var primary atomic.Pointer[server]
	primary.Store(hung)
	client := closing(t, redis.NewClusterClient(&redis.ClusterOptions{
		ClusterSlots: func(context.Context) ([]redis.ClusterSlot, error) {
			nodes := []redis.ClusterNode{{Addr: primary.Load().Options().Addr}}

			// The hung node keeps a slot, so that go-redis keeps its client.
			return []redis.ClusterSlot{
				{Start: 0, End: 0, Nodes: []redis.ClusterNode{{Addr: hung.Options().Addr}}},
				{Start: 1, End: 16383, Nodes: nodes},
			}, nil
		},
	}))

	outcome := visit(background, redislock.New(client), "k", waiting)
	hung.awaitWaiters(t, "k", 1)

	ok(t, hung.process.Signal(syscall.SIGSTOP))
	primary.Store(successor)
	client.ReloadState(background)

	ok(t, receive(t, outcome))
	equal(t, successor.calls("lock.release"), 1)
}

func TestACancellationBeforeTheReplicasConfirmIsNoRefusal(t *testing.T) {
	t.Parallel()
	primary, replica := startGroup(t)

	// A wait opens the mailbox.
	locker := redislock.New(primary.Client)
	holder := obtain(t, locker, "other", waiting)
	outcome := visit(background, locker, "other", waiting)
	primary.awaitWaiters(t, "other", 1)
	ok(t, holder.Release(background))
	ok(t, receive(t, outcome))

	ok(t, replica.process.Signal(syscall.SIGSTOP))
	ctx, cancel := context.WithCancel(background)
	time.AfterFunc(500*time.Millisecond, cancel)
	_, err := locker.Obtain(ctx, "k", 10*time.Second, waiting)

	wraps(t, err, context.Canceled)
	equal(t, errors.Is(err, redislock.ErrNotObtained), false)
}
