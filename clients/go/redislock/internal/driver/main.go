// Driver takes the orders of the suite in tests/clients. Its README describes them.
package main

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"redislock"
)

// program is what a connect order makes.
type program struct {
	client redis.UniversalClient
	locker *redislock.Client
}

// request is what an acquire or takeover order makes.
type request struct {
	keys    []string
	ttl     time.Duration
	options redislock.Options
	cancel  context.CancelFunc
	lock    atomic.Pointer[redislock.Lock]
}

var (
	programs = map[string]program{}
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
		client, config := newClient(words[0], words[1:])
		programs[words[0]] = program{client: client, locker: redislock.NewWithConfig(client, config)}

		return func() string { return greet(client) }
	case "close":
		closing := programs[words[0]]

		return func() string { return answer(errors.Join(closing.locker.Close(), closing.client.Close())) }
	case "get":
		client := programs[words[0]].client

		return func() string { return get(client, words[1]) }
	case "holders":
		locker := programs[words[0]].locker

		return func() string { return firstHolder(locker, words[1]) }
	case "acquire":
		locker := programs[words[0]].locker
		ctx, cancel := context.WithCancel(context.Background())

		r := parseRequest(words[1:])
		r.cancel = cancel
		requests[id] = r

		return func() string { return r.acquire(ctx, locker) }
	case "takeover":
		locker := programs[words[0]].locker
		key, owner, ttl := words[1], words[2], millis(words[3])

		r := &request{keys: []string{key}, ttl: ttl}
		requests[id] = r

		return func() string { return r.takeOver(locker, owner) }
	}

	r := requests[words[0]]
	if r == nil {
		return func() string { return "error unknown order or lock" }
	}

	return func() string { return answer(r.obey(verb, words[1:])) }
}

func newClient(port string, words []string) (redis.UniversalClient, redislock.Config) {
	options := map[string]string{}
	for _, word := range words {
		name, value, _ := strings.Cut(word, "=")
		options[name] = value
	}

	addresses := []string{"127.0.0.1:" + port}
	for other := range strings.SplitSeq(options["others"], ",") {
		if other != "" {
			addresses = append(addresses, "127.0.0.1:"+other)
		}
	}

	config := redislock.Config{OnEvent: logRelease}
	if retryFor, found := options["retry_for"]; found {
		config.RetryFor = cmp.Or(millis(retryFor), -1)
	}

	if name, found := options["sentinel"]; found {
		config.Sentinel = &redis.FailoverOptions{MasterName: name, SentinelAddrs: addresses}
		config.Sentinel.Username, config.Sentinel.Password, _ = strings.Cut(options["login"], ":")
		config.Sentinel.SentinelUsername, config.Sentinel.SentinelPassword, _ = strings.Cut(options["sentinel_login"], ":")

		return redis.NewFailoverClient(config.Sentinel), config
	}

	if _, found := options["cluster"]; found {
		return redis.NewClusterClient(&redis.ClusterOptions{Addrs: addresses}), config
	}

	single := &redis.Options{Addr: addresses[0], ReadTimeout: millis(options["timeout"])}
	if _, found := options["url"]; found {
		single, _ = redis.ParseURL("redis://" + addresses[0])
	}
	if database, found := options["db"]; found {
		single.DB, _ = strconv.Atoi(database)
	}
	if _, found := options["few-retries"]; found {
		single.MaxRetries = -1
	}

	return redis.NewClient(single), config
}

func logRelease(event redislock.Event) {
	if event.Kind == redislock.EventReleased {
		fmt.Fprintln(os.Stderr, "released", event.Keys[0])
	}
}

func greet(client redis.UniversalClient) string {
	if err := client.Ping(context.Background()).Err(); err != nil {
		return answer(err)
	}

	return "ok with=url,few-retries,timeout,retry_for,owned,log,forever,db,resizable,takeover,login"
}

func get(client redis.UniversalClient, key string) string {
	if err := client.Get(context.Background(), key).Err(); !errors.Is(err, redis.Nil) {
		return answer(err)
	}

	return "ok"
}

func firstHolder(locker *redislock.Client, key string) string {
	holders, err := locker.Holders(context.Background(), key)
	if err != nil {
		return answer(err)
	}
	if len(holders) == 0 {
		return "free"
	}

	first := holders[0]

	permits := ""
	if first.Permits > 1 {
		permits = fmt.Sprint(" permits=", first.Permits)
	}

	return fmt.Sprint("held ", orDash(first.Fence), " ", orDash(first.Host), " ", orDash(first.PID), " ",
		first.Age.Milliseconds(), " ", first.TTL.Milliseconds(), " ", orDash(first.Label), permits)
}

// orDash stands for a value that is absent.
func orDash[T comparable](value T) string {
	var absent T
	if value == absent {
		return "-"
	}

	return fmt.Sprint(value)
}

// parseRequest reads KEY TTL WAIT [OPTION ...].
func parseRequest(words []string) *request {
	r := &request{keys: []string{words[0]}, ttl: millis(words[1])}
	r.options.Wait = millis(words[2])

	for _, option := range words[3:] {
		switch name, value, _ := strings.Cut(option, "="); name {
		case "renew":
			r.options.AutoRefresh = true
		case "session":
			r.options.Session = true
		case "shared":
			r.options.Shared = true
		case "limit":
			r.options.Limit, _ = strconv.Atoi(value)
		case "permits":
			// In Go, 0 stands for the default. The suite means a number below 1.
			permits, _ := strconv.Atoi(value)
			r.options.Permits = cmp.Or(permits, -1)
		case "label":
			r.options.Label = value
		case "also":
			r.keys = append(r.keys, value)
		}
	}

	return r
}

func (r *request) acquire(ctx context.Context, locker *redislock.Client) string {
	lock, err := locker.ObtainMulti(ctx, r.keys, r.ttl, &r.options)

	switch {
	case err == nil:
		r.lock.Store(lock)
		return fmt.Sprint("granted ", lock.Fence())
	case errors.Is(err, context.Canceled), errors.Is(err, redislock.ErrClosed):
		return "cancelled"
	case errors.Is(err, redislock.ErrNotObtained):
		return "refused"
	}

	return answer(err)
}

func (r *request) takeOver(locker *redislock.Client, owner string) string {
	lock, err := locker.TakeOver(context.Background(), r.keys[0], owner, r.ttl, nil)
	if err != nil {
		return answer(err)
	}

	r.lock.Store(lock)

	return fmt.Sprint("granted ", lock.Fence())
}

func (r *request) obey(verb string, words []string) error {
	ctx := context.Background()
	lock := r.lock.Load()

	switch verb {
	case "cancel":
		r.cancel()
		return nil
	case "renew":
		if len(words) > 0 {
			return lock.Refresh(ctx, millis(words[0]), nil)
		}
		return lock.Refresh(ctx, r.ttl, nil)
	case "release":
		return lock.Release(ctx)
	case "check":
		return lock.Err()
	case "owned":
		left, err := lock.TTL(ctx)
		if err == nil && left == 0 {
			return redislock.ErrLockNotHeld
		}
		return err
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

	// An answer has one line, and joined errors have several.
	return "error " + strings.ReplaceAll(err.Error(), "\n", "; ")
}

func millis(word string) time.Duration {
	if word == "forever" {
		return redislock.Forever
	}

	duration, _ := time.ParseDuration(word + "ms")

	return duration
}
