package redislock_test

// The manners of this package. What all clients must do is tested in tests/clients of the repository.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func TestProgramsForBsmCompareErrorsDirectly(t *testing.T) {
	s, locker := setUp(t)
	lock, err := redislock.Obtain(background, redis.Cmdable(s.Client), "k", time.Hour, &redislock.Options{Metadata: "für job 7"})
	ok(t, err)
	equal(t, fmt.Sprint(lock.Key(), lock.Keys(), lock.Metadata()), "k[k]für job 7")
	says(t, s.Do(background, "LOCK.INFO", "k").Val(), lock.Token())
	for _, strategy := range []redislock.RetryStrategy{
		nil, redislock.NoRetry(), redislock.LimitRetry(redislock.LinearBackoff(20*time.Millisecond), 3),
	} {
		none, err := locker.Obtain(background, "k", time.Hour, &redislock.Options{RetryStrategy: strategy})
		equal(t, err, redislock.ErrNotObtained)
		equal(t, none.Release(background), redislock.ErrLockNotHeld)
	}
	s.awaitWaiters(t, "k", 0)
	ok(t, lock.Release(background))
	equal(t, lock.Release(background), redislock.ErrLockNotHeld)
	equal(t, lock.Refresh(background, time.Hour, nil), redislock.ErrNotObtained)
	select {
	case <-lock.Lost():
		t.Fatal("a release counts as a loss")
	default:
	}
}

func TestAStrategyWaitsInTheLineDuringItsPause(t *testing.T) {
	s, locker := setUp(t)
	lock := obtain(t, locker, "k", nil)
	outcome := visit(background, locker, "k", &redislock.Options{RetryStrategy: redislock.LinearBackoff(time.Hour)})
	s.awaitWaiters(t, "k", 1)
	ok(t, lock.Release(background))
	ok(t, receive(t, outcome))
}

func ExampleLimitRetry() {
	strategy := redislock.LimitRetry(redislock.ExponentialBackoff(5*time.Millisecond, 20*time.Millisecond), 4)
	for range 5 {
		fmt.Print(strategy.NextBackoff(), " ")
	}
	// Output: 5ms 8ms 16ms 20ms 0s
}

func TestRefreshSetsTheTTLAndTTLAsksTheServer(t *testing.T) {
	s, locker := setUp(t)
	lock := obtain(t, locker, "k", nil)
	for _, ttl := range []time.Duration{5 * time.Hour, 2 * time.Hour, 3 * time.Hour} {
		ok(t, lock.Refresh(background, ttl, nil))
		left, err := lock.TTL(background)
		ok(t, err)
		equal(t, left.Round(time.Hour), ttl)
		equal(t, left <= ttl-ttl/100-2*time.Millisecond, true)
		equal(t, s.PTTL(background, "k").Val().Round(time.Hour), ttl)
	}
	ok(t, s.Set(background, "k", "text", 0).Err())
	left, err := lock.TTL(background)
	ok(t, err)
	equal(t, left, 0)
	equal(t, lock.Release(background), redislock.ErrLockNotHeld)
}

func TestAShorterTTLCountsWithoutAReply(t *testing.T) {
	s, locker := setUp(t)
	lock := obtain(t, locker, "k", nil)
	lost := lock.Lost()
	ok(t, s.process.Signal(syscall.SIGSTOP))
	go func() { _ = lock.Refresh(t.Context(), 50*time.Millisecond, nil) }()
	receive(t, lost)
	says(t, lock.Err(), "not renewed in time")
}

func TestWithReleasesHoweverTheWorkEnds(t *testing.T) {
	s, locker := setUp(t)
	failure := errors.New("no lamps")
	equal(t, locker.With(background, "k", nil, func(context.Context, *redislock.Lock) error { return failure }), failure)
	ok(t, locker.With(background, "k", nil, func(ctx context.Context, lock *redislock.Lock) error { return lock.Release(ctx) }))
	wraps(t, locker.With(background, "k", nil, func(ctx context.Context, _ *redislock.Lock) error {
		return s.Del(ctx, "k").Err()
	}), redislock.ErrLockNotHeld)
	defer func() {
		equal[any](t, recover(), failure)
		equal(t, s.holds("k"), false)
	}()
	_ = locker.With(background, "k", nil, func(context.Context, *redislock.Lock) error { panic(failure) })
}

func TestWithRenewsUntilCancelledWorkHasEnded(t *testing.T) {
	s, locker := setUp(t)
	ctx, cancel := context.WithCancel(background)
	defer cancel()
	ok(t, locker.With(ctx, "k", &redislock.Options{TTL: 9 * time.Second}, func(ctx context.Context, lock *redislock.Lock) error {
		says(t, lock.Refresh(ctx, time.Second, nil), "its ttl stays 9s")
		cancel()
		equal(t, ctx.Err(), context.Canceled)
		until(t, func() bool {
			return strings.Contains(strings.ToLower(s.Info(background, "commandstats").Val()), "lock.renew")
		})
		return nil
	}))
}

func TestMaxHoldEndsWorkThatHangs(t *testing.T) {
	s, locker := setUp(t)
	opt := &redislock.Options{TTL: time.Hour, MaxHold: 100 * time.Millisecond}
	says(t, locker.With(background, "k", opt, func(ctx context.Context, _ *redislock.Lock) error {
		receive(t, ctx.Done())
		return nil
	}), "MaxHold is reached")
	equal(t, s.holds("k"), false)
}

func TestOnlyMaxHoldLimitsHowLongARenewedLockIsHeld(t *testing.T) {
	t.Parallel()
	const day = 24 * time.Hour
	const week = 7 * day
	s := startServer(t, fmt.Sprintf("%s max-ttl %d\n", strings.TrimSpace(withModule()), week.Milliseconds()))
	locker := redislock.New(s.Client)

	// The time that a holder may rely on ends with its MaxHold.
	outlastsADay := func(lock *redislock.Lock) bool {
		left, err := lock.TTL(background)
		ok(t, err)

		return left > day
	}

	for maxHold, expected := range map[time.Duration]bool{0: true, day: false} {
		opt := &redislock.Options{TTL: week, AutoRefresh: true, MaxHold: maxHold}

		lock, err := locker.Obtain(background, "k", week, opt)
		ok(t, err)
		equal(t, outlastsADay(lock), expected)
		ok(t, lock.Release(background))

		ok(t, locker.With(background, "k", opt, func(_ context.Context, lock *redislock.Lock) error {
			equal(t, outlastsADay(lock), expected)
			return nil
		}))
	}
}

func TestAFullServerIsWaitedFor(t *testing.T) {
	s, locker := setUp(t)
	ok(t, s.ConfigSet(background, "maxmemory", "1").Err())
	outcome := visit(background, locker, "k", waiting)
	until(t, func() bool { return s.info("Errorstats", "errorstat_OOM") != "" })
	ok(t, s.ConfigSet(background, "maxmemory", "0").Err())
	ok(t, receive(t, outcome))
}

func TestASessionOutlivesIdleConnections(t *testing.T) {
	s, locker := setUp(t)
	ok(t, s.ConfigSet(background, "timeout", "6").Err())
	lock := obtain(t, locker, "k", &redislock.Options{Wait: time.Hour, Session: true})
	time.Sleep(time.Second) // The server counts idle time in whole seconds.
	younger, err := net.Dial("tcp", s.Options().Addr)
	ok(t, err)
	_, err = io.ReadAll(younger)
	ok(t, errors.Join(err, younger.Close()))
	ok(t, lock.Release(background))
}

// slow is a socket that keeps the first binding for later, and breaks.
type slow struct {
	net.Conn
	kept chan string
}

func (s slow) Write(request []byte) (int, error) {
	if strings.Contains(string(request), "SESSION") && len(s.kept) == 0 {
		s.kept <- string(request)
		return 0, io.ErrClosedPipe
	}
	return s.Conn.Write(request)
}

func TestALateTieDoesNotTakeTheLeaseFromItsSession(t *testing.T) {
	s, _ := setUp(t)
	kept := make(chan string, 1)
	client := s.dialing(t, func(socket net.Conn) net.Conn { return slow{socket, kept} })
	lock := obtain(t, redislock.New(client), "k", &redislock.Options{Wait: time.Hour, Session: true})
	late, err := net.Dial("tcp", s.Options().Addr)
	ok(t, err)
	_, err = io.WriteString(late, receive(t, kept)+"QUIT\r\n")
	ok(t, err)
	replies, err := io.ReadAll(late)
	ok(t, errors.Join(err, late.Close()))
	equal(t, string(replies), "$-1\r\n+OK\r\n")
	ok(t, lock.Release(background))
}

// far is a socket whose requests take 5 ms.
type far struct{ net.Conn }

func (f far) Write(request []byte) (int, error) {
	time.Sleep(5 * time.Millisecond)
	return f.Conn.Write(request)
}

func TestTakenHereReleasedThere(t *testing.T) {
	s, locker := setUp(t)
	here := obtain(t, locker, "k", &redislock.Options{Metadata: "job 7"})
	worker := redislock.New(closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr})))
	opt := &redislock.Options{AutoRefresh: true, Session: true}
	there, err := worker.TakeOver(background, "k", here.Token(), time.Hour, opt)
	ok(t, err)
	equal(t, there.Fence(), here.Fence())
	equal(t, there.Metadata(), "job 7")
	ok(t, there.Release(background))
	_, err = worker.TakeOver(background, "k", here.Token(), time.Hour, opt)
	equal(t, err, redislock.ErrLockNotHeld)
	equal(t, s.holds("k"), false)
}

func TestWrongArgumentsAreNamedAndTakeNothing(t *testing.T) {
	s, locker := setUp(t)
	for words, opt := range map[string]redislock.Options{
		"Wait is -1ns":           {Wait: -1},
		"don't go together":      {Wait: time.Second, RetryStrategy: redislock.NoRetry()},
		"Options.TTL is 1s":      {TTL: time.Second},
		"MaxHold is 60ns":        {MaxHold: 60},
		"Limit is -1":            {Limit: -1},
		"Metadata has 257 bytes": {Metadata: strings.Repeat("x", 257)},
		"Label has 258 bytes":    {Label: strings.Repeat("é", 129)},
		"must be UTF-8":          {Label: "\xff"},
		"set one of them":        {Label: "a", Metadata: "b"},
	} {
		says(t, receive(t, visit(background, locker, "k", &opt)), words)
	}
	for ttl, words := range map[time.Duration]string{0: "the ttl is 0s", 5000: "the ttl is 5µs", 1<<63 - 1: "ttl must be between"} {
		_, err := locker.Obtain(background, "k", ttl, waiting)
		says(t, err, words)
	}
	ring := closing(t, redis.NewRing(&redis.RingOptions{}))
	for client, words := range map[redislock.RedisClient]string{nil: "is nil", (*redis.Client)(nil): "is nil", ring: "is a *redis.Ring"} {
		says(t, receive(t, visit(background, redislock.New(client), "k", nil)), words)
	}
	says(t, receive(t, visit(background, locker, "", nil)), "the key is empty")
	says(t, locker.With(background, "k", nil, nil), "is nil")
	equal(t, s.DBSize(background).Val(), 0)
	lock := obtain(t, locker, "k", nil)
	says(t, lock.Refresh(background, 30, nil), "the ttl is 30ns")
	ok(t, lock.Release(background))
}
