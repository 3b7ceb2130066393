package redislock_test

// Each call that talks to the server, in each state of the server.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// group is a primary with one replica. The client under test connects to whichever server is current.
type group struct {
	primary, replica *server
	current          atomic.Pointer[server]
}

type state struct {
	// enter returns the function that ends the state.
	enter func(t *testing.T, g *group) func()
	// working are the calls that must succeed in it.
	working []string
}

var states = map[string]state{
	"quarantine":  {enter: enterQuarantine, working: []string{"Holders", "TTL", "Refresh"}},
	"no majority": {enter: loseMajority, working: []string{"Holders", "TTL"}},
	"full memory": {enter: fillMemory, working: []string{"Holders", "TTL", "Refresh", "TakeOver"}},
	"loading":     {enter: reload},
	"maxclients":  {enter: refuseConnections},
	"switch":      {enter: switchPrimary},
}

func (s *server) awaitError(t *testing.T, code string) {
	t.Helper()
	until(t, func() bool {
		return redis.HasErrorPrefix(s.Do(background, "LOCK.REENTER", "probe", "x", 5000).Err(), code)
	})
}

func enterQuarantine(t *testing.T, g *group) func() {
	ok(t, g.replica.process.Kill())
	startReplica(t, g.primary)
	until(t, func() bool {
		return redis.HasErrorPrefix(g.primary.Do(background, "LOCK.RENEW", "probe", "x", 1).Err(), "QUARANTINE")
	})

	return func() { ok(t, g.primary.Do(background, "LOCK.QUARANTINE", "END").Err()) }
}

func loseMajority(t *testing.T, g *group) func() {
	ok(t, g.replica.process.Signal(syscall.SIGSTOP))
	g.primary.awaitError(t, "NOREPLICAS")

	return func() { ok(t, g.replica.process.Signal(syscall.SIGCONT)) }
}

func fillMemory(t *testing.T, g *group) func() {
	ok(t, g.primary.ConfigSet(background, "maxmemory", "1").Err())

	return func() { ok(t, g.primary.ConfigSet(background, "maxmemory", "0").Err()) }
}

func reload(t *testing.T, g *group) func() {
	patient := closing(t, redis.NewClient(&redis.Options{Addr: g.primary.Options().Addr, ReadTimeout: -1}))

	// The server answers after each thousand commands that it loads.
	ok(t, patient.Eval(background, "for _ = 1, 200000 do redis.call('INCR', 'filler') end return 1", nil).Err())
	ok(t, patient.ConfigSet(background, "key-load-delay", "100").Err())

	reloaded := make(chan error, 1)
	go func() { reloaded <- patient.Do(background, "DEBUG", "LOADAOF").Err() }()
	until(t, func() bool { return g.primary.info("Persistence", "loading") == "1" })

	return func() {
		// Redis 6.2 refuses this, and loads the rest slowly.
		g.primary.ConfigSet(background, "key-load-delay", "0")
		ok(t, <-reloaded)
	}
}

func refuseConnections(t *testing.T, g *group) func() {
	operator := g.primary.Conn()
	ok(t, operator.ConfigSet(background, "maxclients", "1").Err())
	ok(t, operator.ClientKillByFilter(background, "TYPE", "normal").Err())

	return func() {
		ok(t, errors.Join(operator.ConfigSet(background, "maxclients", "1000").Err(), operator.Close()))
	}
}

func switchPrimary(t *testing.T, g *group) func() {
	ok(t, g.primary.Do(background, "FAILOVER").Err())
	g.primary.awaitError(t, "READONLY")

	return func() {
		g.current.Store(g.replica)
		ok(t, g.primary.ClientKillByFilter(background, "TYPE", "normal").Err())
	}
}

// callsOf has a function for each call. It gets a lock that was taken before the state, and a free key.
func callsOf(locker *redislock.Client) map[string]func(held *redislock.Lock, free string) error {
	const wait = 300 * time.Millisecond

	return map[string]func(*redislock.Lock, string) error{
		"Obtain": func(_ *redislock.Lock, free string) error { return <-visit(background, locker, free, nil) },
		"Obtain with Session": func(_ *redislock.Lock, free string) error {
			return <-visit(background, locker, free, &redislock.Options{Session: true})
		},
		"Obtain with Wait": func(held *redislock.Lock, _ string) error {
			err := <-visit(background, locker, held.Key(), &redislock.Options{Wait: wait})
			if err == redislock.ErrNotObtained {
				return nil
			}

			return rightIf(false, err)
		},
		"ObtainMulti": func(_ *redislock.Lock, free string) error {
			lock, err := locker.ObtainMulti(background, []string{free, free + " too"}, time.Hour, nil)
			if err != nil {
				return err
			}

			return lock.Release(background)
		},
		"With": func(_ *redislock.Lock, free string) error {
			work := func(ctx context.Context, _ *redislock.Lock) error { return ctx.Err() }

			return locker.With(background, free, &redislock.Options{TTL: time.Hour}, work)
		},
		"TakeOver": func(held *redislock.Lock, _ string) error {
			return errorOf(locker.TakeOver(background, held.Key(), held.Token(), time.Hour, nil))
		},
		"Holders": func(held *redislock.Lock, _ string) error {
			holders, err := locker.Holders(background, held.Key())
			return rightIf(len(holders) == 1 && holders[0].Fence == held.Fence(), err)
		},
		"TTL": func(held *redislock.Lock, _ string) error {
			left, err := held.TTL(background)
			return rightIf(left > 0, err)
		},
		"Refresh": func(held *redislock.Lock, _ string) error { return held.Refresh(background, time.Hour, nil) },
		"Guarded": func(held *redislock.Lock, _ string) error {
			count, err := held.Guarded(background, "INCR", "count").Int()
			if strings.Contains(fmt.Sprint(err), "needs Redis 7.0") {
				return nil
			}

			return rightIf(count == 1, err)
		},
		"Release": func(held *redislock.Lock, _ string) error { return held.Release(background) },
	}
}

func rightIf(isRight bool, err error) error {
	if err == nil && !isRight {
		return errors.New("the result is wrong")
	}

	return err
}

func TestMatrix(t *testing.T) {
	t.Parallel()

	version, err := exec.Command(serverProgram(), "--version").Output()
	ok(t, err)

	settings := "appendonly yes\nappendfsync no\n"
	if !strings.Contains(string(version), " v=6.") {
		settings += "enable-debug-command yes\n"
	}

	for name, state := range states {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			g := &group{}
			g.primary, g.replica = startGroup(t, settings)
			g.current.Store(g.primary)

			callAllIn(t, state, g)
		})
	}
}

func callAllIn(t *testing.T, state state, g *group) {
	client := closing(t, redis.NewClient(&redis.Options{
		Dialer: func(context.Context, string, string) (net.Conn, error) {
			return net.Dial("tcp", g.current.Load().Options().Addr)
		},
	}))
	locker := redislock.New(client)
	calls := callsOf(locker)

	held := map[string]*redislock.Lock{}
	for name := range calls {
		held[name] = obtain(t, locker, "cell held "+name, waiting)
	}

	leave := state.enter(t, g)

	outcomes := map[string]chan error{}
	for name, call := range calls {
		outcome := make(chan error, 1)
		outcomes[name] = outcome
		go func() { outcome <- call(held[name], "cell free "+name) }()
	}

	for name, outcome := range outcomes {
		err := receive(t, outcome)
		mayFail := redislock.IsTransient(err) && !slices.Contains(state.working, name)

		if err != nil && !mayFail || err == nil && name == "Obtain" {
			t.Errorf("%s: %v", name, err)
		}
	}

	leave()

	for name, lock := range held {
		if name != "Release" {
			ok(t, lock.Release(background))
		}
	}

	until(t, func() bool {
		stranded, err := g.current.Load().Keys(background, "cell *").Result()
		return err == nil && len(stranded) == 0
	})
}
