package redislock_test

// What a call reports when its context ends, what it undoes, and what it leaves alone.

import (
	"context"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// cancellableCalls has a function for each call that ends with its context. They need a free key "free".
func cancellableCalls(locker *redislock.Client, lock *redislock.Lock) map[string]func(context.Context) error {
	obtainWith := func(opt *redislock.Options) func(context.Context) error {
		return func(ctx context.Context) error { return <-visit(ctx, locker, "free", opt) }
	}

	return map[string]func(context.Context) error{
		"Obtain":              obtainWith(nil),
		"Obtain with Wait":    obtainWith(waiting),
		"Obtain with Session": obtainWith(&redislock.Options{Session: true, Wait: bound}),
		"Obtain with RetryStrategy": obtainWith(&redislock.Options{
			RetryStrategy: redislock.LinearBackoff(time.Second),
		}),
		"ObtainMulti": func(ctx context.Context) error {
			both, err := locker.ObtainMulti(ctx, []string{"free", "free too"}, time.Hour, nil)
			if err != nil {
				return err
			}

			return both.Release(ctx)
		},
		"With": func(ctx context.Context) error {
			return locker.With(ctx, "free", nil, func(context.Context, *redislock.Lock) error { return nil })
		},
		"TakeOver": func(ctx context.Context) error {
			return errorOf(locker.TakeOver(ctx, lock.Key(), lock.Token(), time.Hour, nil))
		},
		"Holders": func(ctx context.Context) error { return errorOf(locker.Holders(ctx, lock.Key())) },
		"TTL":     func(ctx context.Context) error { return errorOf(lock.TTL(ctx)) },
		"Refresh": func(ctx context.Context) error { return lock.Refresh(ctx, time.Hour, nil) },
		"Guarded": func(ctx context.Context) error {
			err := lock.Guarded(ctx, "INCR", "count").Err()
			if err != nil && strings.Contains(err.Error(), "needs Redis 7.0") {
				return nil
			}

			return err
		},
	}
}

// cancelWhenSent is the key of a context's value: the function that cancels that context.
type cancelWhenSent struct{}

func TestACancelledCallDoesNotBlameTheServerAndLeavesAHeldLockAlone(t *testing.T) {
	s, _ := setUp(t)
	locker := redislock.New(s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if cancel, isSet := ctx.Value(cancelWhenSent{}).(context.CancelFunc); isSet {
			cancel()
		}

		return next(ctx, cmd)
	}))
	lock := obtain(t, locker, "k", nil)

	for name, call := range cancellableCalls(locker, lock) {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(background)
			defer cancel()

			duringTheCall := call(context.WithValue(ctx, cancelWhenSent{}, cancel))
			beforeTheCall := call(ctx)

			for _, err := range []error{duringTheCall, beforeTheCall} {
				wraps(t, err, context.Canceled)
				equal(t, err.Error(), "context canceled")
				equal(t, redislock.IsTransient(err), false)
			}

			ok(t, call(background))
		})
	}

	ok(t, lock.Release(background))
}

func TestADeadlineThatHasPassedBeforeTheCallDoesNotBlameTheServer(t *testing.T) {
	_, locker := setUp(t)

	ctx, cancel := context.WithTimeout(background, 0)
	defer cancel()

	for name, call := range cancellableCalls(locker, obtain(t, locker, "k", nil)) {
		t.Run(name, func(t *testing.T) {
			err := call(ctx)
			wraps(t, err, context.DeadlineExceeded)
			equal(t, err.Error(), "context deadline exceeded")
			equal(t, redislock.IsTransient(err), true)

			ok(t, call(background))
		})
	}
}

func TestACancellationAfterATimeoutReportsBoth(t *testing.T) {
	s, _ := setUp(t)

	ctx, cancel := context.WithCancel(background)
	defer cancel()

	var attempts atomic.Int64
	client := s.hooked(t, func(ctx context.Context, _ redis.Cmder, _ redis.ProcessHook) error {
		if attempts.Add(1) == 2 {
			cancel()
		}
		<-ctx.Done()

		return ctx.Err()
	})

	// With a strategy, RetryFor is the timeout of each attempt.
	locker := redislock.NewWithConfig(client, redislock.Config{RetryFor: 50 * time.Millisecond})
	err := receive(t, visit(ctx, locker, "k", &redislock.Options{RetryStrategy: redislock.LinearBackoff(time.Hour)}))

	isNoRefusal(t, err, "did not answer in time")
	wraps(t, err, context.Canceled)
}

func TestACommandThatIsCancelledBeforeItIsSentIsNeverSent(t *testing.T) {
	s, _ := setUp(t)

	// Like a connection that is still being opened, the hook delays a command until its caller has returned.
	returned := make(chan struct{})
	finished := make(chan struct{})
	locker := redislock.New(s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		cancel, isSet := ctx.Value(cancelWhenSent{}).(context.CancelFunc)
		if !isSet {
			return next(ctx, cmd)
		}

		cancel()
		<-returned
		defer func() { finished <- struct{}{} }()

		return next(background, cmd)
	}))
	calls := cancellableCalls(locker, obtain(t, locker, "k", nil))

	for name, command := range map[string]string{"Obtain": "lock.reenter", "Refresh": "lock.renew"} {
		before := s.calls(command)

		ctx, cancel := context.WithCancel(background)
		wraps(t, calls[name](context.WithValue(ctx, cancelWhenSent{}, cancel)), context.Canceled)
		returned <- struct{}{}
		receive(t, finished)
		equal(t, s.calls(command), before)

		ok(t, calls[name](background))
		equal(t, s.calls(command), before+1)
	}
}

func TestAWaiterThatIsCancelledInAnOutageGivesUpOnlyItsOwnTurn(t *testing.T) {
	s, direct := setUp(t)
	obtain(t, direct, "k", nil)

	// After the interruption, the first waiter does not get back into the queue. So the others wait for their turn.
	var isInterrupted atomic.Bool
	var refusals atomic.Int64
	locker := redislock.New(s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if isInterrupted.Load() && cmd.Name() == "lock.reenter" && strings.Contains(cmd.String(), " first ") {
			refusals.Add(1)
			return serverError("LOADING the data set")
		}

		return next(ctx, cmd)
	}))

	cancelWaiter := map[string]func(){}
	for i, label := range []string{"first", "second", "third"} {
		ctx, cancel := context.WithCancel(t.Context())
		outcome := visit(ctx, locker, "k", &redislock.Options{Wait: redislock.Forever, Label: label})
		s.awaitWaiters(t, "k", i+1)

		cancelWaiter[label] = func() {
			cancel()
			wraps(t, receive(t, outcome), context.Canceled)
		}
	}

	// As a replica of a server that never answers, it sends all waiters away.
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	ok(t, err)
	defer func() { _ = silent.Close() }()

	isInterrupted.Store(true)
	ok(t, s.Do(background, "REPLICAOF", "127.0.0.1", silent.Addr().(*net.TCPAddr).Port).Err())
	until(t, func() bool { return refusals.Load() > 0 })
	s.promote(t)

	// The second waiter stays behind the first one, while that one tries three more times.
	cancelWaiter["third"]()
	before := refusals.Load()
	until(t, func() bool { return refusals.Load() >= before+3 })
	equal(t, len(s.queue("k")), 0)

	cancelWaiter["first"]()
	s.awaitWaiters(t, "k", 1)
	says(t, s.queue("k"), " second")
}
