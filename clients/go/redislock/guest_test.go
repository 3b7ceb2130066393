package redislock_test

// The package shares its process and its go-redis client with the program.

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// hooked returns a client with a hook for the commands of the module.
func (s *server) hooked(t *testing.T, hook processHook) *redis.Client {
	client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr}))
	client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if !strings.HasPrefix(cmd.Name(), "lock.") {
			return next(ctx, cmd)
		}

		return hook(ctx, cmd, next)
	}))

	return client
}

// everyCall has one function for each call that asks the server. They need a free key "free", and end with the release.
func everyCall(locker *redislock.Client, lock *redislock.Lock) []func() error {
	return []func() error{
		func() error { return errorOf(locker.Obtain(background, "free", time.Hour, nil)) },
		func() error { return errorOf(locker.TakeOver(background, lock.Key(), lock.Token(), time.Hour, nil)) },
		func() error { return errorOf(locker.Holders(background, lock.Key())) },
		func() error { return errorOf(lock.TTL(background)) },
		func() error { return lock.Refresh(background, time.Hour, nil) },
		func() error { return lock.Release(background) },
	}
}

func errorOf[T any](_ T, err error) error { return err }

func TestAConnectionInMultiGetsNoLockAndLosesNone(t *testing.T) {
	s, _ := setUp(t)
	client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr, PoolSize: 1}))
	locker := redislock.New(client)
	lock := obtain(t, locker, "k", nil)

	ok(t, client.Do(background, "MULTI").Err())
	for _, call := range everyCall(locker, lock) {
		isNoRefusal(t, call(), "unexpected reply: QUEUED")
	}

	// The request runs after all, and so does the release that has followed it.
	ok(t, locker.Close())
	ok(t, client.Do(background, "EXEC").Err())
	equal(t, s.DBSize(background).Val(), 0)
}

func TestAPanicOfAHookReachesTheCaller(t *testing.T) {
	s, _ := setUp(t)
	failure := errors.New("the tracer is broken")

	var isBroken atomic.Bool
	locker := redislock.New(s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, cmd)
		if isBroken.Load() {
			panic(failure)
		}

		return err
	}))
	lock := obtain(t, locker, "k", nil)
	guarded := func() error { return lock.Guarded(background, "GET", "value").Err() }

	isBroken.Store(true)
	for _, call := range append([]func() error{guarded}, everyCall(locker, lock)...) {
		func() {
			defer func() { equal[any](t, recover(), failure) }()
			_ = call()
		}()
	}

	// The grant that nobody has heard of is released, although the hook panics there, too.
	s.awaitFree(t, "free")
}

func TestRenewalsHaveTheValuesOfTheContextAndOutlastAPanic(t *testing.T) {
	type tenant struct{}

	s, _ := setUp(t)
	tenants := make(chan any, 100)

	var hasPanicked atomic.Bool
	locker, log := logged(s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if cmd.Name() != "lock.renew" {
			return next(ctx, cmd)
		}
		if !hasPanicked.Swap(true) {
			panic("the tracer is broken")
		}
		tenants <- ctx.Value(tenant{})

		return next(ctx, cmd)
	}))

	ctx, cancel := context.WithCancel(context.WithValue(background, tenant{}, "shop"))
	lock, err := locker.Obtain(ctx, "k", 18*time.Second, &redislock.Options{AutoRefresh: true})
	cancel()
	ok(t, err)

	equal[any](t, receive(t, tenants), "shop")
	ok(t, lock.Release(background))
	until(t, func() bool { return log.count("the tracer is broken") > 0 })
}

func TestClientsFromWithTimeoutShareTheirConnections(t *testing.T) {
	const count = 30

	s, locker := setUp(t)
	holder := obtain(t, locker, "k", nil)

	var outcomes []<-chan error
	for i := range count {
		var client redislock.RedisClient = s.WithTimeout(bound)
		if i%2 == 0 {
			client = universalWrapper{s.WithTimeout(bound)}
		}
		outcomes = append(outcomes, visit(background, redislock.New(client), "k", waiting))
	}
	s.awaitWaiters(t, "k", count)
	equal(t, s.privateConnections(), 1)

	// A client with the same options has a pool of its own, and may be closed at another time.
	options := *s.Options()
	options.PushNotificationProcessor = nil
	outcomes = append(outcomes, visit(background, redislock.New(closing(t, redis.NewClient(&options))), "k", waiting))
	s.awaitWaiters(t, "k", count+1)
	equal(t, s.privateConnections(), 2)

	ok(t, holder.Release(background))
	for _, outcome := range outcomes {
		ok(t, receive(t, outcome))
	}
}

func TestNothingIsRenewedThroughAClosedClient(t *testing.T) {
	s, _ := setUp(t)

	var failures atomic.Int64
	var hook processHook = func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, cmd)
		if cmd.Name() == "lock.renew" && errors.Is(err, redis.ErrClosed) {
			failures.Add(1)
		}

		return err
	}

	cluster := redis.NewClusterClient(&redis.ClusterOptions{ClusterSlots: s.allSlots})
	clients := map[string]redis.UniversalClient{"single": redis.NewClient(&redis.Options{Addr: s.Options().Addr}), "cluster": cluster}

	var locks []*redislock.Lock
	for key, client := range clients {
		client.AddHook(hook)
		lock, err := redislock.Obtain(background, client, key, 9*time.Second, &redislock.Options{AutoRefresh: true})
		ok(t, errors.Join(err, client.Close()))
		locks = append(locks, lock)
	}

	for _, lock := range locks {
		receive(t, lock.Lost())
	}
	equal(t, failures.Load(), 0)
}

// allSlots lets a cluster client use a server that is in no cluster.
func (s *server) allSlots(context.Context) ([]redis.ClusterSlot, error) {
	return []redis.ClusterSlot{{Start: 0, End: 16383, Nodes: []redis.ClusterNode{{Addr: s.Options().Addr}}}}, nil
}

func TestAFixedLeaseThatIsLeftToExpireIsNoWarning(t *testing.T) {
	s, _ := setUp(t)
	locker, log := logged(s)
	lock := obtain(t, locker, "k", nil)

	_ = lock.Refresh(background, 10*time.Millisecond, nil)
	receive(t, lock.Lost())
	ok(t, locker.Close())
	equal(t, log.count("a lock was lost"), 0)

	// A release shows that the program has counted on the lock for too long.
	equal(t, lock.Release(background), redislock.ErrLockNotHeld)
	until(t, func() bool { return log.count("a lock was lost") > 0 })
	equal(t, log.count("a lock was lost"), 1)
}
