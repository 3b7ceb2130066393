package redislock_test

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

const (
	passwordMark       = "hunter2"
	passwordOfPrimary  = passwordMark + "-primary"
	passwordOfSentinel = passwordMark + "-sentinel"
)

func TestARefusedLoginAndAnOutageShowNoPassword(t *testing.T) {
	t.Run("directly", func(t *testing.T) { showsNoPassword(t, false) })
	t.Run("through Sentinel", func(t *testing.T) { showsNoPassword(t, true) })
}

func (s *server) setPassword(t *testing.T, password string) {
	ok(t, s.Do(background, "ACL", "SETUSER", "default", "resetpass", ">"+password).Err())
}

func showsNoPassword(t *testing.T, usesSentinel bool) {
	t.Parallel()
	primary := startServer(t, withModule())
	sentinel := startSentinel(t, primary)
	primary.setPassword(t, passwordOfPrimary)
	sentinel.setPassword(t, passwordOfSentinel)

	log := &logFile{}
	show := func(value any) { _, _ = fmt.Fprintf(log, "%v %+[1]v %#[1]v\n", value) }
	config := redislock.Config{
		Logger:  slog.New(slog.NewTextHandler(log, &slog.HandlerOptions{Level: slog.LevelDebug})),
		OnEvent: func(event redislock.Event) { show(event) },
	}

	client := closing(t, redis.NewClient(&redis.Options{Addr: primary.Options().Addr, Password: passwordOfPrimary}))
	if usesSentinel {
		config.Sentinel = &redis.FailoverOptions{
			MasterName:       "locks",
			SentinelAddrs:    []string{sentinel.Options().Addr},
			SentinelPassword: passwordOfSentinel,
			Password:         passwordOfPrimary,
		}
		client = closing(t, redis.NewFailoverClient(config.Sentinel))
	}

	locker := redislock.NewWithConfig(client, config)
	lock := obtain(t, locker, "held", waiting)
	show(config)
	show(redislock.NewWithConfig(client, config))
	show(lock)

	failToLock := func() {
		briefly := &redislock.Options{Wait: time.Second}
		request := visit(background, locker, "free", briefly)

		for _, err := range []error{lock.Refresh(background, time.Hour, briefly), receive(t, request)} {
			equal(t, err != nil, true)
			show(err)
		}
	}

	for _, s := range []*server{sentinel, primary} {
		s.setPassword(t, "another")
		ok(t, s.Do(background, "CLIENT", "KILL", "TYPE", "normal").Err())
	}
	failToLock()

	ok(t, sentinel.process.Kill())
	ok(t, primary.process.Kill())
	failToLock()
	show(locker.Close())

	until(t, func() bool { return log.count("a renewal failed") > 0 })
	equal(t, log.count(passwordMark), 0)
}
