package redislock_test

// Each call that talks to the server, in each state of the server.

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// working has the states of tests/kit/states.py, each with the calls that must succeed in it.
var working = map[string][]string{
	"quarantine":  {"Holders", "TTL", "Refresh"},
	"no_majority": {"Holders", "TTL"},
	"full_memory": {"Holders", "TTL", "Refresh", "TakeOver"},
	"loading":     nil,
	"maxclients":  nil,
	"switch":      nil,
}

// startState returns a client of new servers, and a function that takes the orders "begin" and "end".
func startState(t *testing.T, state string) (*redis.Client, func(order string)) {
	command := exec.Command("python3", "-B", "-m", "kit.states", state)
	command.Dir = "../../../tests"
	command.Stderr = os.Stderr

	orders, err := command.StdinPipe()
	ok(t, err)
	answers, err := command.StdoutPipe()
	ok(t, err)
	ok(t, command.Start())
	t.Cleanup(func() { ok(t, errors.Join(orders.Close(), command.Wait())) })

	var port, primary, replica string
	readPorts := func() { ok(t, errorOf(fmt.Fscanln(answers, &port, &primary, &replica))) }
	readPorts()

	return closing(t, redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + port})), func(order string) {
		ok(t, errorOf(fmt.Fprintln(orders, order)))
		readPorts()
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

	for state := range working {
		t.Run(state, func(t *testing.T) {
			t.Parallel()
			callAllIn(t, state)
		})
	}
}

func callAllIn(t *testing.T, state string) {
	client, order := startState(t, state)
	locker := redislock.New(client)
	calls := callsOf(locker)

	held := map[string]*redislock.Lock{}
	for name := range calls {
		held[name] = obtain(t, locker, "cell held "+name, waiting)
	}

	order("begin")

	outcomes := map[string]chan error{}
	for name, call := range calls {
		outcome := make(chan error, 1)
		outcomes[name] = outcome
		go func() { outcome <- call(held[name], "cell free "+name) }()
	}

	for name, outcome := range outcomes {
		err := receive(t, outcome)
		mayFail := redislock.IsTransient(err) && !slices.Contains(working[state], name)

		if err != nil && !mayFail || err == nil && name == "Obtain" {
			t.Errorf("%s: %v", name, err)
		}
	}

	order("end")

	for name, lock := range held {
		if name != "Release" {
			ok(t, lock.Release(background))
		}
	}

	until(t, func() bool {
		stranded, err := client.Keys(background, "cell *").Result()
		return err == nil && len(stranded) == 0
	})
}
