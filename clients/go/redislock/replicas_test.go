package redislock_test

// Servers with the setting replicas, and what the package does to share their confirmations.

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func withReplicas() string {
	return strings.TrimSpace(withModule()) + " replicas 1 max-ttl 3600000 quarantine-time 3600000\nrepl-diskless-sync-delay 0\n"
}

func startReplica(t *testing.T, primary *server) *server {
	return startServer(t, withReplicas()+fmt.Sprintf("replicaof 127.0.0.1 %d\n", primary.port))
}

func startGroup(t *testing.T) (primary, replica *server) {
	primary = startServer(t, withReplicas())
	replica = startReplica(t, primary)
	until(t, func() bool { return primary.Do(background, "LOCK.QUARANTINE", "END").Val() == int64(1) })

	return primary, replica
}

// counting returns a client that counts the commands for which counts is true, when they have returned.
func (s *server) counting(t *testing.T, counts func(command string) bool) (*redis.Client, *atomic.Int64) {
	var count atomic.Int64

	client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr, PoolSize: 20}))
	client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		err := next(ctx, cmd)
		if counts(cmd.String()) {
			count.Add(1)
		}

		return err
	}))

	return client, &count
}

func TestABurstNeedsNoMailboxWithoutTheSetting(t *testing.T) {
	const size = 200

	s, locker := setUp(t)
	outcomes := make(chan error, size)

	for i := range size {
		go func() { outcomes <- errorOf(locker.Obtain(background, fmt.Sprint(i), time.Hour, nil)) }()
	}
	for range size {
		ok(t, receive(t, outcomes))
	}

	equal(t, s.calls("lock.next"), 0)
}

// serverError is an error reply that a hook puts in place of the real one.
type serverError string

func (e serverError) Error() string { return string(e) }

func (serverError) RedisError() {}

func TestARenewalDoesNotQueueBehindReadersThatWereJustGranted(t *testing.T) {
	const readers = 40

	s, _ := setUp(t)
	confirmed, confirm := context.WithCancel(t.Context())
	defer confirm()

	// Each reader extends the lease of its hand-off, as if that took very long.
	var blocked atomic.Int64
	client := s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if strings.HasPrefix(cmd.String(), "LOCK.RENEW page") {
			blocked.Add(1)
			<-confirmed.Done()
		}

		return next(ctx, cmd)
	})
	locker := redislock.New(client)
	unrelated, writer := obtain(t, locker, "unrelated", nil), obtain(t, locker, "page", nil)

	var outcomes []<-chan error
	for range readers {
		outcomes = append(outcomes, visit(background, locker, "page", &redislock.Options{Wait: time.Hour, Shared: true}))
	}
	s.awaitWaiters(t, "page", readers)
	ok(t, writer.Release(background))

	lane := int64(min(client.Options().PoolSize/2, 16))
	until(t, func() bool { return blocked.Load() >= lane })
	ok(t, unrelated.Refresh(background, time.Hour, nil))
	equal(t, blocked.Load(), lane)

	confirm()
	for _, outcome := range outcomes {
		ok(t, receive(t, outcome))
	}
}
