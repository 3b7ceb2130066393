package redislock_test

// A stopped server is like a dead machine: its connections stay open and silent. tests/clients has whole failovers.

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func startSentinel(t *testing.T, primary *server) *server {
	return startServer(t, fmt.Sprintf("sentinel monitor locks 127.0.0.1 %d 9\ntcp-backlog 16", primary.port), "--sentinel")
}

// silence stops a server with a short backlog, and fills that, so that new connections hang as well.
func (s *server) silence(t *testing.T) {
	ok(t, s.process.Signal(syscall.SIGSTOP))

	for {
		socket, err := net.DialTimeout("tcp", s.Options().Addr, 200*time.Millisecond)
		if err != nil {
			return
		}
		t.Cleanup(func() { _ = socket.Close() })
	}
}

// connectAsInTheReadme is checked against the README.
func connectAsInTheReadme(sentinels []string, password, sentinelPassword string) (*redis.Client, *redislock.Client) {
	options := &redis.FailoverOptions{
		MasterName:       "locks",
		SentinelAddrs:    sentinels, // such as "10.0.0.1:26379"
		SentinelPassword: sentinelPassword,
		Password:         password,
		Dialer:           (&net.Dialer{Timeout: time.Second}).DialContext,
		DialTimeout:      20 * time.Second,
		ReadTimeout:      2 * time.Second,
		DialerRetries:    1,
		MaxRetries:       1,
	}
	client := redis.NewFailoverClient(options)
	locker := redislock.NewWithConfig(client, redislock.Config{Sentinel: options})

	return client, locker
}

func TestLocksGoOnWhenThePrimaryAndItsSentinelAreSilent(t *testing.T) {
	t.Parallel()
	old := startServer(t, withModule()+"tcp-backlog 16")
	successor := startServer(t, withModule())
	first, second := startSentinel(t, old), startSentinel(t, successor)

	for _, s := range []*server{old, successor} {
		ok(t, s.Do(background, "ACL", "SETUSER", "default", ">data").Err())
	}
	for _, s := range []*server{first, second} {
		ok(t, s.Do(background, "ACL", "SETUSER", "default", ">watch").Err())
	}

	// go-redis keeps the Sentinel that answers first.
	ok(t, second.process.Signal(syscall.SIGSTOP))
	client, locker := connectAsInTheReadme([]string{first.Options().Addr, second.Options().Addr}, "data", "watch")
	closing(t, client)

	lock := obtain(t, locker, "k", waiting)
	ok(t, successor.Restore(background, "k", 0, old.Dump(background, "k").Val()).Err())

	ok(t, second.process.Signal(syscall.SIGCONT))
	first.silence(t)
	old.silence(t)

	ok(t, lock.Refresh(background, 2*time.Hour, &redislock.Options{Wait: bound}))
	equal(t, successor.PTTL(background, "k").Val() > time.Hour, true)
	ok(t, receive(t, visit(background, locker, "new", waiting)))

	// This ends the private connections. A withdrawal may still be on its way, so the error does not matter.
	_ = locker.Close()
}

func TestARequestFindsTheSuccessorOfASilentMember(t *testing.T) {
	t.Parallel()
	members := startCluster(t, "tcp-backlog 16")
	old, successor := members[0], members[1]

	locker := redislock.New(closing(t, redis.NewClusterClient(&redis.ClusterOptions{
		Addrs:         []string{old.Options().Addr},
		DialTimeout:   time.Second,
		ReadTimeout:   2 * time.Second,
		DialerRetries: 1,
	})))
	obtain(t, locker, "{b}first", waiting)
	equal(t, old.holds("{b}first"), true)

	old.silence(t)
	slot := successor.ClusterKeySlot(background, "b").Val()
	ok(t, successor.Do(background, "CLUSTER", "SETSLOT", slot, "NODE", successor.ClusterMyID(background).Val()).Err())
	ok(t, successor.ConfigSet(background, "cluster-node-timeout", "600000").Err())

	ok(t, receive(t, visit(background, locker, "{b}next", waiting)))
}

// failRenewals makes renewals through the client fail from now on.
func failRenewals(client redis.UniversalClient) *atomic.Bool {
	var isFailing atomic.Bool
	isFailing.Store(true)

	client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if cmd.Name() == "lock.renew" && isFailing.Load() {
			return redis.ErrPoolTimeout
		}

		return next(ctx, cmd)
	}))

	return &isFailing
}

func TestABypassCountsOnlyTheOwnTokenOfAGeneratedOwnerWithoutSession(t *testing.T) {
	s, _ := setUp(t)
	options := &redis.FailoverOptions{MasterName: "locks", SentinelAddrs: []string{startSentinel(t, s).Options().Addr}}

	client := closing(t, redis.NewFailoverClient(options))
	client.AddHook(addPrefix)
	isFailing := failRenewals(client)
	isFailing.Store(false)

	locker := redislock.NewWithConfig(client, redislock.Config{Sentinel: options, RetryFor: -1})
	defer locker.Close()

	plain, absent, raised := obtain(t, locker, "plain", nil), obtain(t, locker, "absent", nil), obtain(t, locker, "raised", nil)
	session := obtain(t, locker, "session", &redislock.Options{Session: true, Wait: bound})
	taken, err := locker.TakeOver(background, "taken", obtain(t, locker, "taken", nil).Token(), time.Hour, nil)
	ok(t, err)

	ok(t, s.Del(background, "shop:absent").Err())
	ok(t, s.Do(background, "LOCK.FENCE", "shop:raised", raised.Token(), taken.Fence()+1).Err())
	isFailing.Store(true)

	ok(t, plain.Refresh(background, time.Hour, &redislock.Options{Wait: bound}))
	for _, lock := range []*redislock.Lock{absent, raised, session, taken} {
		wraps(t, lock.Refresh(background, time.Hour, nil), redis.ErrPoolTimeout)
		ok(t, lock.Err())
	}
	ok(t, session.Release(background))
}

func TestABypassFindsTheMemberOfEachKeyWithoutTheSeed(t *testing.T) {
	t.Parallel()
	members := startCluster(t)
	client := closing(t, redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{members[0].Options().Addr}}))
	failRenewals(client)

	locker := redislock.New(client)
	defer locker.Close()

	var locks []*redislock.Lock
	for key := range strings.FieldsSeq("a b c d {a}b {b}a {}a {}b {{a}} a}{b b{a é") {
		locks = append(locks, obtain(t, locker, key, nil))
	}

	ok(t, members[0].Do(background, "ACL", "SETUSER", "default", "-cluster").Err())
	for _, lock := range locks {
		ok(t, lock.Refresh(background, time.Hour, &redislock.Options{Wait: bound}))
	}
}

func TestUnknownSentinelsAreOneWarning(t *testing.T) {
	s, _ := setUp(t)
	options := &redis.FailoverOptions{MasterName: "locks", SentinelAddrs: []string{startSentinel(t, s).Options().Addr}}
	locker, log := logged(closing(t, redis.NewFailoverClient(options)))

	for range 2 {
		ok(t, receive(t, visit(background, locker, "k", &redislock.Options{AutoRefresh: true})))
	}
	ok(t, locker.Close())
	equal(t, log.count("Config.Sentinel"), 1)

	locker = redislock.NewWithConfig(s, redislock.Config{Sentinel: &redis.FailoverOptions{}})
	says(t, receive(t, visit(background, locker, "k", nil)), "needs MasterName")
}
