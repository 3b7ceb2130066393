package redislock_test

// The kinds and settings of go-redis clients.

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

func TestAServerWithoutTheModuleIsNamed(t *testing.T) {
	t.Parallel()
	wraps(t, receive(t, visit(background, redislock.New(startServer(t, "")), "k", waiting)), redislock.ErrNoModule)
}

func TestNoServerIsNoRefusalAndAClosedClientDoesNotWait(t *testing.T) {
	t.Parallel()
	client := redis.NewClient(&redis.Options{Addr: t.TempDir() + "/nobody"})
	err := receive(t, visit(background, redislock.New(client), "k", nil))
	says(t, err, "dial unix")
	equal(t, errors.Is(err, redislock.ErrNotObtained), false)
	ok(t, client.Close())
	wraps(t, receive(t, visit(background, redislock.New(client), "k", waiting)), redis.ErrClosed)
}

// handOff lets so many wait, and then gives the lock to each of them.
func handOff(t *testing.T, client redislock.RedisClient, home *server, key string, waiters int, opt *redislock.Options) {
	t.Helper()
	lock := obtain(t, redislock.New(client), key, opt)
	outcomes := make([]<-chan error, waiters)
	for i := range outcomes {
		outcomes[i] = visit(background, redislock.New(client), key, opt)
	}
	home.awaitWaiters(t, key, waiters)
	ok(t, lock.Release(background))
	for _, outcome := range outcomes {
		ok(t, receive(t, outcome))
	}
}

func TestWaitersNeedNoRoomInThePoolAndUseConnectionsAgain(t *testing.T) {
	s, _ := setUp(t)
	client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr, PoolSize: 1, MaxActiveConns: 1}))
	handOff(t, client, s, "k", 30, waiting)
	handOff(t, client, s, "k", 30, waiting)
	equal(t, s.privateConnections(), 1)
}

func TestOwnConnectionsHaveTheLoginAndTheDatabaseAndNeedFewRights(t *testing.T) {
	s, _ := setUp(t)
	ok(t, s.Do(background, "ACL", "SETUSER", "shop", "on", ">secret", "~k", "+select", "+lock.reenter", "+lock.renew", "+lock.release", "+lock.next").Err())
	ok(t, s.Do(background, "ACL", "SETUSER", "default", "-lock.reenter", "-lock.renew", "-lock.next").Err())
	third := &server{Client: closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr, DB: 3}))}
	for _, options := range []*redis.Options{
		{Protocol: 2, Username: "shop", Password: "secret"},
		{ContextTimeoutEnabled: true, CredentialsProvider: func() (string, string) { return "shop", "secret" }},
	} {
		options.Addr, options.DB = s.Options().Addr, 3
		handOff(t, closing(t, redis.NewClient(options)), third, "k", 1, &redislock.Options{Wait: time.Hour, Session: true})
	}
}

type (
	universalWrapper struct{ redis.UniversalClient }
	cmdableWrapper   struct{ redis.Cmdable }
	nestedWrapper    struct{ *universalWrapper }
)

func TestWrappedClients(t *testing.T) {
	s, _ := setUp(t)
	opt := &redislock.Options{Wait: time.Hour, Session: true}

	handOff(t, universalWrapper{s.Client}, s, "k", 1, opt)
	handOff(t, &cmdableWrapper{s.Client}, s, "k", 1, opt)
	handOff(t, nestedWrapper{&universalWrapper{s.Client}}, s, "k", 1, opt)

	says(t, receive(t, visit(background, redislock.New(universalWrapper{}), "k", nil)), "must be or embed")
}

func startCluster(t *testing.T, settings ...string) (nodes [2]*server) {
	for i := range nodes {
		nodes[i] = startServer(t, withModule()+"cluster-enabled yes\n"+strings.Join(settings, "\n"))
		ok(t, nodes[i].Do(background, "CLUSTER", "SET-CONFIG-EPOCH", i+1).Err())
		ok(t, nodes[i].ClusterAddSlotsRange(background, i*8192, i*8192+8191).Err())
	}
	ok(t, nodes[0].ClusterMeet(background, "127.0.0.1", fmt.Sprint(nodes[1].port)).Err())
	for _, node := range nodes {
		until(t, func() bool { return strings.Contains(node.ClusterInfo(background).Val(), "cluster_state:ok") })
	}
	return nodes
}

func TestClusterAndASlotThatMoves(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t)
	from, to := nodes[0], nodes[1]
	client := closing(t, redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{from.Options().Addr}}))
	session := &redislock.Options{Wait: time.Hour, Session: true}
	handOff(t, client, to, "a", 2, session)

	lock := obtain(t, redislock.New(client), "b", session)
	outcome := visit(background, redislock.New(client), "b", waiting)
	from.awaitWaiters(t, "b", 1)
	setSlot := func(node *server, state string, other *server) {
		slot, id := node.ClusterKeySlot(background, "b").Val(), other.ClusterMyID(background).Val()
		ok(t, node.Do(background, "CLUSTER", "SETSLOT", slot, state, id).Err())
	}
	setSlot(to, "IMPORTING", from)
	setSlot(from, "MIGRATING", to)
	ok(t, from.Migrate(background, "127.0.0.1", fmt.Sprint(to.port), "b", 0, bound).Err())
	setSlot(to, "NODE", to)
	setSlot(from, "NODE", to)
	to.awaitWaiters(t, "b", 1)
	ok(t, lock.Refresh(background, time.Hour, nil))
	if written := lock.Guarded(background, "INCR", "{b}:count"); strings.HasPrefix(to.info("Server", "redis_version"), "6.") {
		says(t, written.Err(), "needs Redis 7.0")
	} else {
		equal[any](t, written.Val(), int64(1))
	}
	ok(t, lock.Release(background))
	ok(t, receive(t, outcome))
}
