// Driver takes the orders of the suite in tests/clients. docs/clients.md describes them.
package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"redislock"
)

type request struct {
	cancel context.CancelFunc
	ttl    time.Duration
	lock   atomic.Pointer[redislock.Lock]
}

var (
	clients  = map[string]*redis.Client{}
	requests = map[string]*request{}
)

func main() {
	logging.Disable()
	for orders := bufio.NewScanner(os.Stdin); orders.Scan(); {
		words := strings.Fields(orders.Text())
		run := prepare(words[0], words[1], words[2:])
		go func() { fmt.Println(words[0], run()) }()
	}
}

// prepare registers an order before the next one is read. It returns the part that takes time.
func prepare(id, verb string, words []string) func() string {
	switch verb {
	case "connect":
		client := redis.NewClient(&redis.Options{Addr: "127.0.0.1:" + words[0]})
		clients[words[0]] = client
		return func() string { return answer(client.Ping(context.Background()).Err()) }
	case "acquire":
		ctx, cancel := context.WithCancel(context.Background())
		r, client := &request{cancel: cancel, ttl: millis(words[2])}, clients[words[0]]
		requests[id] = r
		return func() string { return r.acquire(ctx, client, words[1], options(words[3], words[4:])) }
	}
	r := requests[words[0]]
	return func() string { return answer(r.obey(verb, words[1:])) }
}

func options(wait string, flags []string) *redislock.Options {
	has := func(flag string) bool { return slices.Contains(flags, flag) }
	opt := &redislock.Options{Wait: millis(wait), AutoRefresh: has("renew"), Session: has("session"), Shared: has("shared")}
	for _, flag := range flags {
		if limit, found := strings.CutPrefix(flag, "limit="); found {
			opt.Limit, _ = strconv.Atoi(limit)
		}
	}
	return opt
}

func (r *request) acquire(ctx context.Context, client *redis.Client, key string, opt *redislock.Options) string {
	switch lock, err := redislock.Obtain(ctx, client, key, r.ttl, opt); {
	case err == nil:
		r.lock.Store(lock)
		return fmt.Sprint("granted ", lock.Fence())
	case errors.Is(err, context.Canceled):
		return "cancelled"
	case errors.Is(err, redislock.ErrNotObtained):
		return "refused"
	default:
		return answer(err)
	}
}

func (r *request) obey(verb string, words []string) error {
	switch ctx, lock := context.Background(), r.lock.Load(); verb {
	case "cancel":
		r.cancel()
		return nil
	case "renew":
		return lock.Refresh(ctx, r.ttl, nil)
	case "release":
		return lock.Release(ctx)
	case "check":
		return lock.Err()
	case "watch":
		<-lock.Lost()
		return lock.Err()
	case "guard":
		return lock.Guarded(ctx, "INCR", words[0]).Err()
	}
	return fmt.Errorf("unknown order %q", verb)
}

func answer(err error) string {
	switch {
	case err == nil:
		return "ok"
	case errors.Is(err, redislock.ErrLockNotHeld), errors.Is(err, redislock.ErrNotObtained):
		return "lost"
	}
	return fmt.Sprint("error ", err)
}

func millis(word string) time.Duration {
	duration, _ := time.ParseDuration(word + "ms")
	return duration
}
