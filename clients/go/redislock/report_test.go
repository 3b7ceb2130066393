package redislock_test

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	"redislock"
)

// logFile keeps what a logger writes.
type logFile struct {
	mutex sync.Mutex
	text  strings.Builder
}

func (l *logFile) Write(line []byte) (int, error) {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	return l.text.Write(line)
}

func (l *logFile) count(words string) int {
	l.mutex.Lock()
	defer l.mutex.Unlock()

	return strings.Count(l.text.String(), words)
}

func logged(client redislock.RedisClient) (*redislock.Client, *logFile) {
	file := &logFile{}
	config := redislock.Config{Logger: slog.New(slog.NewTextHandler(file, nil))}

	return redislock.NewWithConfig(client, config), file
}

func TestTroubleIsLogged(t *testing.T) {
	s, _ := setUp(t)
	locker, log := logged(s)
	lock := obtain(t, locker, "held", nil)

	ok(t, s.ConfigSet(background, "min-replicas-to-write", "1").Err())
	outcome := visit(background, locker, "k", waiting)
	says(t, lock.Refresh(background, time.Hour, nil), "NOREPLICAS")

	until(t, func() bool { return log.count(`is tried again" keys=[k] error="NOREPLICAS`) > 0 })
	until(t, func() bool { return log.count(`a renewal failed" keys=[held] error="NOREPLICAS`) > 0 })

	ok(t, s.ConfigSet(background, "min-replicas-to-write", "0").Err())
	ok(t, receive(t, outcome))

	ok(t, s.Del(background, "held").Err())
	equal(t, lock.Release(background), redislock.ErrLockNotHeld)
	until(t, func() bool { return log.count(`a lock was lost" keys=[held]`) == 1 })
}

func TestEachLockHasItsEvents(t *testing.T) {
	s, _ := setUp(t)
	events := make(chan redislock.Event, 10)
	locker := redislock.NewWithConfig(s, redislock.Config{OnEvent: func(event redislock.Event) { events <- event }})

	next := func(kind redislock.EventKind) redislock.Event {
		t.Helper()
		event := receive(t, events)
		equal(t, event.Kind, kind)
		equal(t, strings.Join(event.Keys, " "), "k")

		return event
	}

	const wait = 50 * time.Millisecond
	lock := obtain(t, locker, "k", nil)
	next(redislock.EventGranted)

	equal(t, receive(t, visit(background, locker, "k", &redislock.Options{Wait: wait})), redislock.ErrNotObtained)
	equal(t, next(redislock.EventRefused).Waited >= wait/2, true)

	ok(t, lock.Release(background))
	equal(t, next(redislock.EventReleased).Held >= wait/2, true)

	// Nobody looks at this lock, and its release is no further event.
	lock = obtain(t, locker, "k", &redislock.Options{MaxHold: wait})
	kinds := string(receive(t, events).Kind + " " + receive(t, events).Kind)
	equal(t, kinds, "granted lost")
	equal(t, lock.Release(background), redislock.ErrLockNotHeld)

	ok(t, errorOf(locker.Obtain(background, "k", time.Second, nil)))
	next(redislock.EventGranted)
	next("expired")

	// The caller's own cancellation is no event.
	cancelled, cancel := context.WithCancel(background)
	cancel()
	wraps(t, receive(t, visit(cancelled, locker, "k", nil)), context.Canceled)

	ok(t, s.Set(background, "k", "text", 0).Err())
	says(t, receive(t, visit(background, locker, "k", nil)), "WRONGTYPE")
	says(t, next("failed").Err, "WRONGTYPE")
}

// stuck is a writer that blocks until the test ends.
type stuck struct{ test context.Context }

func (s stuck) Write(line []byte) (int, error) {
	<-s.test.Done()

	return len(line), nil
}

func TestALoggerThatBlocksAndAHookThatPanicsStopNoRenewal(t *testing.T) {
	s, _ := setUp(t)
	locker := redislock.NewWithConfig(s, redislock.Config{
		Logger:  slog.New(slog.NewTextHandler(stuck{test: t.Context()}, nil)),
		OnEvent: func(redislock.Event) { panic("no metrics today") },
	})

	ok(t, locker.With(background, "k", &redislock.Options{TTL: 12 * time.Second},
		func(ctx context.Context, lock *redislock.Lock) error {
			ok(t, s.ConfigSet(ctx, "min-replicas-to-write", "1").Err())
			says(t, lock.Refresh(ctx, 12*time.Second, nil), "NOREPLICAS")
			ok(t, s.ConfigSet(ctx, "min-replicas-to-write", "0").Err())

			until(t, func() bool { return s.calls("lock.renew") > 0 })

			return nil
		}))
}

func TestAReleaseThatNeverArrivesIsNotReportedAsReleased(t *testing.T) {
	for kind, opt := range map[redislock.EventKind]*redislock.Options{"expired": nil, "lost": {AutoRefresh: true}} {
		t.Run(string(kind), func(t *testing.T) {
			s, _ := setUp(t)
			events := make(chan redislock.EventKind, 10)
			locker := redislock.NewWithConfig(s, redislock.Config{OnEvent: func(event redislock.Event) { events <- event.Kind }})

			lock, err := locker.Obtain(background, "k", 4*time.Second, opt)
			ok(t, err)
			equal(t, receive(t, events), redislock.EventGranted)

			ok(t, s.process.Kill())
			ok(t, lock.Release(background))
			equal(t, receive(t, events), kind)
		})
	}
}
