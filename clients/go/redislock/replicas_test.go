package redislock_test

// Bursts and quarantines on a server with the setting replicas.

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

// burst takes so many free keys at once.
func burst(t *testing.T, locker *redislock.Client, prefix string, size int, opt *redislock.Options) {
	t.Helper()
	outcomes := make(chan error, size)

	for i := range size {
		go func() {
			_, err := locker.Obtain(background, fmt.Sprint(prefix, i), time.Hour, opt)
			outcomes <- err
		}()
	}

	for range size {
		ok(t, receive(t, outcomes))
	}
}

func TestALoneRequestNeedsNoMailbox(t *testing.T) {
	t.Parallel()
	primary, _ := startGroup(t)

	obtain(t, redislock.New(primary.Client), "lone", waiting)
	equal(t, primary.privateConnections(), 0)
}

func TestABurstNeedsNoMailboxWithoutTheSettingAndNoRightForOne(t *testing.T) {
	s, locker := setUp(t)
	burst(t, locker, "k", 200, nil)
	equal(t, s.calls("lock.next"), 0)

	primary, _ := startGroup(t)
	ok(t, primary.Do(background, "ACL", "SETUSER", "default", "-lock.next").Err())

	locker, log := logged(primary)
	burst(t, locker, "k", 200, nil)

	// Each attempt to open a mailbox costs a connection, so further bursts make none.
	denials := primary.info("Errorstats", "errorstat_NOPERM")
	burst(t, locker, "later", 200, waiting)
	equal(t, primary.info("Errorstats", "errorstat_NOPERM"), denials)

	ok(t, locker.Close())
	equal(t, log.count("+lock.next"), 0)
}

func TestOnlyLeasesThatAreKnownToRunAreReclaimed(t *testing.T) {
	t.Parallel()
	primary, replica := startGroup(t)
	client, reclaims := primary.counting(t, func(command string) bool { return strings.Contains(command, "RECLAIM") })
	locker := redislock.New(client)

	one := obtain(t, locker, "one", waiting)
	two, err := locker.ObtainMulti(background, []string{"a", "b"}, time.Hour, waiting)
	ok(t, err)
	session := obtain(t, locker, "session", &redislock.Options{Wait: time.Hour, Session: true})
	taken, err := locker.TakeOver(background, "taken", obtain(t, locker, "taken", waiting).Token(), time.Hour, nil)
	ok(t, err)

	// A primary that has lost its only replica may have lost grants.
	ok(t, replica.process.Kill())
	startReplica(t, primary)
	until(t, func() bool {
		return strings.HasPrefix(fmt.Sprint(primary.Do(background, "LOCK.RENEW", "free", "x", 1).Err()), "QUARANTINE")
	})

	refusals := make(chan error)
	for _, lock := range []*redislock.Lock{session, taken} {
		go func() { refusals <- lock.Refresh(background, time.Hour, nil) }()
	}
	for range 2 {
		refusal := receive(t, refusals)
		says(t, refusal, "QUARANTINE")

		if strings.Contains(refusal.Error(), "RECLAIM") || !redislock.IsTransient(refusal) {
			t.Errorf("got %q, want a transient error without the advice to reclaim", refusal)
		}
	}
	equal(t, reclaims.Load(), 0)

	for _, lock := range []*redislock.Lock{one, two} {
		ok(t, lock.Refresh(background, 10*time.Minute, nil))

		// The module has a clock of its own, so a quick PTTL may be a millisecond above the ttl.
		equal(t, primary.PTTL(background, lock.Key()).Val().Round(time.Minute), 10*time.Minute)
	}
	for _, lock := range []*redislock.Lock{one, two, session, taken} {
		ok(t, lock.Release(background))
	}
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
