package redislock_test

// A private connection stays open while anybody uses it. After that, Close ends it, and so do 10 idle seconds.

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

var inSession = &redislock.Options{Wait: time.Hour, Session: true}

// privateIDs returns the server's ids of the connections that the package has opened and named.
func (s *server) privateIDs() []string {
	var ids []string

	for line := range strings.Lines(s.ClientList(background).Val()) {
		if strings.Contains(line, fmt.Sprintf("/%d/", thisProcess)) {
			ids = append(ids, strings.Fields(line)[0])
		}
	}
	slices.Sort(ids)

	return ids
}

func (s *server) hasClosedAll(ids []string) bool {
	return !slices.ContainsFunc(s.privateIDs(), func(id string) bool { return slices.Contains(ids, id) })
}

// useBothConnections keeps the session and the mailbox in use, until the function that it returns is called.
func (s *server) useBothConnections(t *testing.T, client redislock.RedisClient, key string) (finish func()) {
	t.Helper()

	lock := obtain(t, redislock.New(client), key, inSession)
	outcome := visit(background, redislock.New(client), key, waiting)
	s.awaitWaiters(t, key, 1)

	return func() {
		ok(t, lock.Release(background))
		ok(t, receive(t, outcome))
	}
}

func TestCloseEndsIdleConnectionsAtOnce(t *testing.T) {
	s, _ := setUp(t)
	cluster := closing(t, redis.NewClusterClient(&redis.ClusterOptions{ClusterSlots: s.allSlots}))

	for _, client := range []redislock.RedisClient{s, cluster} {
		locker := redislock.New(client)
		holder := obtain(t, locker, "k", inSession)
		outcome := visit(background, locker, "k", waiting)
		s.awaitWaiters(t, "k", 1)
		idle := s.privateIDs()

		// A session also has to forget a request that it could not bind.
		ok(t, s.Do(background, "ACL", "SETUSER", "default", "-lock.renew").Err())
		says(t, receive(t, visit(background, locker, "unbound", inSession)), "NOPERM")
		ok(t, s.Do(background, "ACL", "SETUSER", "default", "+lock.renew").Err())

		ok(t, holder.Release(background))
		ok(t, receive(t, outcome))
		ok(t, locker.Close())

		// If the old connections were still open, they would now be in use again, and would never be closed.
		finish := s.useBothConnections(t, client, "k")
		until(t, func() bool { return s.hasClosedAll(idle) })

		finish()
		ok(t, locker.Close())
	}
}

func TestCloseLeavesTheConnectionsOfOthersAlone(t *testing.T) {
	s, locker := setUp(t)
	finishFirst := s.useBothConnections(t, s, "first")
	before := s.privateIDs()

	// A lock leaves its session once, however often it is released.
	lost := obtain(t, locker, "lost", &redislock.Options{Wait: time.Hour, Session: true, MaxHold: 10 * time.Millisecond})
	receive(t, lost.Lost())
	for range 2 {
		equal(t, lost.Release(background), redislock.ErrLockNotHeld)
	}
	ok(t, locker.Close())

	finishSecond := s.useBothConnections(t, s, "second")
	equal(t, fmt.Sprint(s.privateIDs()), fmt.Sprint(before))

	finishFirst()
	finishSecond()
}

func TestALostLockKeepsItsSessionOnlyForTheRestOfItsLease(t *testing.T) {
	s, locker := setUp(t)
	briefly := &redislock.Options{Wait: time.Hour, Session: true, MaxHold: 10 * time.Millisecond}

	short, err := locker.Obtain(background, "short", 2*time.Second, briefly)
	ok(t, err)
	long := obtain(t, locker, "long", briefly)
	receive(t, short.Lost())
	receive(t, long.Lost())

	// The holder may still be stopping its work, so nobody else must get the lock yet.
	s.awaitFree(t, "short")
	before := s.privateIDs()
	ok(t, locker.Close())
	ok(t, receive(t, visit(background, redislock.New(s), "k", inSession)))
	equal(t, fmt.Sprint(s.privateIDs()), fmt.Sprint(before))
	equal(t, s.holds("long"), true)

	// The short lock is never released.
	equal(t, long.Release(background), redislock.ErrLockNotHeld)
	until(t, func() bool { return locker.Close() == nil && s.privateConnections() == 0 })
}

// socketCounter is a dialer that counts its sockets until they are closed.
type socketCounter struct{ open atomic.Int64 }

type countedSocket struct {
	net.Conn
	onClose func()
}

func (c *socketCounter) dial(_ context.Context, network, address string) (net.Conn, error) {
	socket, err := net.Dial(network, address)
	if err != nil {
		return nil, err
	}
	c.open.Add(1)

	return countedSocket{Conn: socket, onClose: sync.OnceFunc(func() { c.open.Add(-1) })}, nil
}

func (s countedSocket) Close() error {
	s.onClose()

	return s.Conn.Close()
}

func TestIdleConnectionsEndWithoutClose(t *testing.T) {
	s, _ := setUp(t)

	sockets := &socketCounter{}
	options := &redis.FailoverOptions{
		MasterName:    "locks",
		SentinelAddrs: []string{startSentinel(t, s).Options().Addr},
		Dialer:        sockets.dial,
	}
	client := closing(t, redis.NewFailoverClient(options))
	isFailing := failRenewals(client)

	// The renewal opens a bypass.
	lock := obtain(t, redislock.NewWithConfig(client, redislock.Config{Sentinel: options}), "renewed", nil)
	ok(t, lock.Refresh(background, time.Hour, waiting))
	isFailing.Store(false)

	s.useBothConnections(t, client, "k")()
	until(t, func() bool { return s.privateConnections() == 0 })

	// This finds the sockets that have asked the Sentinel, or looked for the primary.
	ok(t, client.Close())
	until(t, func() bool { return sockets.open.Load() == 0 })
}

func TestCloseEndsABypassAtOnce(t *testing.T) {
	t.Parallel()
	members := startCluster(t)

	sockets := &socketCounter{}
	options := &redis.ClusterOptions{Addrs: []string{members[0].Options().Addr}, Dialer: sockets.dial}
	client := closing(t, redis.NewClusterClient(options))
	failRenewals(client)

	locker := redislock.New(client)
	lock := obtain(t, locker, "b", nil)
	ok(t, lock.Refresh(background, time.Hour, waiting))
	before := members[0].privateIDs()
	ok(t, locker.Close())

	// These renewals would keep the old connection in use.
	until(t, func() bool {
		ok(t, lock.Refresh(background, time.Hour, waiting))

		return members[0].hasClosedAll(before)
	})

	ok(t, locker.Close())
	ok(t, client.Close())
	until(t, func() bool { return sockets.open.Load() == 0 })
}
