package redislock_test

// Waiters share one connection, and every lock goes where the program's client goes.

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/auth"
	"redislock"
)

// queue returns the owners that wait for a key, in their order.
func (s *server) queue(key string) []string {
	var owners []string

	waiters, _ := s.Do(background, "LOCK.WAITERS", key).Slice()
	for _, waiter := range waiters {
		switch fields := waiter.(type) {
		case map[any]any:
			owners = append(owners, fmt.Sprint(fields["owner"]))
		case []any:
			// In Redis 6.2, a module can't reply with a map.
			owners = append(owners, fmt.Sprint(fields[1]))
		}
	}

	return owners
}

// privateConnections counts the connections that the package has opened and named.
func (s *server) privateConnections() int {
	return strings.Count(s.ClientList(background).Val(), fmt.Sprintf("/%d/", thisProcess))
}

// processHook is a hook of go-redis for single commands.
type processHook func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error

func (h processHook) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error { return h(ctx, cmd, next) }
}

func (processHook) DialHook(next redis.DialHook) redis.DialHook { return next }

func (processHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return next
}

var addPrefix processHook = func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
	if strings.HasPrefix(cmd.Name(), "lock.") {
		cmd.Args()[1] = "shop:" + cmd.Args()[1].(string)
	}

	return next(ctx, cmd)
}

func TestHooksSeeAWaitAndItsKeyHasTheirPrefix(t *testing.T) {
	s, direct := setUp(t)

	var sawWait atomic.Bool
	client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr}))
	client.AddHook(addPrefix)
	client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if strings.Contains(cmd.String(), " HOLD 1 WAIT ") {
			sawWait.Store(true)
		}

		return next(ctx, cmd)
	}))

	for _, session := range []bool{false, true} {
		holder := obtain(t, direct, "shop:k", nil)
		outcome := visit(background, redislock.New(client), "k", &redislock.Options{Wait: time.Hour, Session: session})
		s.awaitWaiters(t, "shop:k", 1)

		ok(t, holder.Release(background))
		ok(t, receive(t, outcome))
	}

	equal(t, sawWait.Load(), true)
	equal(t, s.DBSize(background).Val(), 0)
}

func TestAPrefixSelectsTheNodeOfACluster(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t)

	client := closing(t, redis.NewClusterClient(&redis.ClusterOptions{Addrs: []string{nodes[0].Options().Addr}}))
	client.AddHook(addPrefix)

	nodeOf := func(key string) *server { return nodes[nodes[0].ClusterKeySlot(background, key).Val()/8192] }
	key := "k"
	for nodeOf(key) == nodeOf("shop:"+key) {
		key += "k"
	}

	holder := obtain(t, redislock.New(client), key, nil)
	outcome := visit(background, redislock.New(client), key, &redislock.Options{Wait: time.Hour, Session: true})
	nodeOf("shop:"+key).awaitWaiters(t, "shop:"+key, 1)

	ok(t, holder.Release(background))
	ok(t, receive(t, outcome))
}

func TestAWaitWithoutThePermissionForAMailboxFailsAndLeavesNoConnection(t *testing.T) {
	s, locker := setUp(t)
	ok(t, s.Do(background, "ACL", "SETUSER", "default", "-lock.next").Err())
	obtain(t, locker, "k", waiting)

	err := receive(t, visit(background, locker, "k", waiting))
	says(t, err, "+lock.next")
	equal(t, redislock.IsTransient(err), false)
	equal(t, errors.Is(err, redislock.ErrNotObtained), false)

	until(t, func() bool { return s.privateConnections() == 0 })
}

func TestClosingTheGoRedisClientEndsItsWaits(t *testing.T) {
	s, locker := setUp(t)
	obtain(t, locker, "k", nil)
	client := redis.NewClient(&redis.Options{Addr: s.Options().Addr})

	var outcomes []<-chan error
	for range 5 {
		outcomes = append(outcomes, visit(background, redislock.New(client), "k", waiting))
	}
	s.awaitWaiters(t, "k", 5)

	ok(t, client.Close())

	for _, outcome := range outcomes {
		wraps(t, receive(t, outcome), redis.ErrClosed)
	}
	s.awaitWaiters(t, "k", 0)
}

func TestAGrantThatCrossesTheCloseOfTheGoRedisClientIsReleased(t *testing.T) {
	s, locker := setUp(t)
	holder := obtain(t, locker, "k", nil)

	var isQueued atomic.Bool
	client := redis.NewClient(&redis.Options{Addr: s.Options().Addr})
	client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		defer func() { isQueued.CompareAndSwap(false, strings.Contains(cmd.String(), "PENDING")) }()

		return next(ctx, cmd)
	}))

	outcome := visit(background, redislock.New(client), "k", waiting)
	until(t, isQueued.Load)

	ok(t, client.Close())
	ok(t, holder.Release(background))

	wraps(t, receive(t, outcome), redis.ErrClosed)
	equal(t, s.holds("k"), false)
}

func TestWaitersKeepTheirOrderWhenTheirMailboxIsLost(t *testing.T) {
	const count = 20

	s, locker := setUp(t)
	obtain(t, locker, "k", nil)

	var outcomes []<-chan error
	for i := range count {
		outcomes = append(outcomes, visit(t.Context(), locker, "k", waiting))
		s.awaitWaiters(t, "k", i+1)
	}
	before := s.queue("k")

	// As a replica of a server that never answers, it sends all waiters away.
	silent, err := net.Listen("tcp", "127.0.0.1:0")
	ok(t, err)
	defer func() { _ = silent.Close() }()

	ok(t, s.Do(background, "REPLICAOF", "127.0.0.1", silent.Addr().(*net.TCPAddr).Port).Err())
	until(t, func() bool { return s.info("Errorstats", "errorstat_READONLY") != "" })
	s.promote(t)

	s.awaitWaiters(t, "k", count)
	equal(t, slices.Equal(s.queue("k"), before), true)

	ok(t, s.Do(background, "LOCK.BREAK", "k").Err())
	for _, outcome := range outcomes {
		ok(t, receive(t, outcome))
	}
}

func TestAWaitThatEndsInAFailoverAsksForNoCommand(t *testing.T) {
	s, direct := setUp(t)
	obtain(t, direct, "k", nil)

	// The wait ends during its first retry, so its error is that of the lost mailbox.
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()

	var hasFailedOver atomic.Bool
	locker, log := logged(s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if hasFailedOver.Load() && cmd.Name() == "lock.reenter" {
			cancel()
			<-ctx.Done()
		}

		return next(ctx, cmd)
	}))
	outcome := visit(ctx, locker, "k", waiting)
	s.awaitWaiters(t, "k", 1)

	// A server forgets its mailboxes when it becomes a replica. The waiter reconnects, and asks for its mailbox.
	hasFailedOver.Store(true)
	_, err := s.Pipelined(background, func(steps redis.Pipeliner) error {
		steps.Do(background, "CLIENT", "KILL", "TYPE", "normal")
		steps.Do(background, "REPLICAOF", "127.0.0.1", s.port)
		steps.Do(background, "REPLICAOF", "NO", "ONE")

		return nil
	})
	ok(t, err)

	err = receive(t, outcome)
	says(t, err, "NOMAILBOX")
	equal(t, strings.Contains(err.Error(), "LOCK.NEXT"), false)

	ok(t, locker.Close())
	equal(t, log.count("LOCK.NEXT"), 0)
}

func TestWaitersKeepTheirOrderWhenTheyAreInterruptedTwice(t *testing.T) {
	const count = 6

	s, locker := setUp(t)
	obtain(t, locker, "k", nil)

	// While this is set, only the first half of the waiters gets back into the queue.
	var isLimited atomic.Bool
	var refusals atomic.Int64
	client := s.hooked(t, func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if isLimited.Load() && strings.Contains(cmd.String(), " second half ") {
			refusals.Add(1)
			return serverError("LOADING the data set")
		}

		return next(ctx, cmd)
	})

	var outcomes []<-chan error
	for i := range count {
		opt := &redislock.Options{Wait: redislock.Forever, Label: []string{"first half", "second half"}[2*i/count]}
		outcomes = append(outcomes, visit(t.Context(), redislock.New(client), "k", opt))
		s.awaitWaiters(t, "k", i+1)
	}
	before := s.queue("k")

	silent, err := net.Listen("tcp", "127.0.0.1:0")
	ok(t, err)
	defer func() { _ = silent.Close() }()

	interrupt := func() {
		ok(t, s.ConfigResetStat(background).Err())
		ok(t, s.Do(background, "REPLICAOF", "127.0.0.1", silent.Addr().(*net.TCPAddr).Port).Err())
		until(t, func() bool { return s.info("Errorstats", "errorstat_READONLY") != "" })
		s.promote(t)
	}

	isLimited.Store(true)
	interrupt()
	until(t, func() bool { return refusals.Load() > 0 })

	interrupt()
	s.awaitWaiters(t, "k", count/2)
	isLimited.Store(false)

	s.awaitWaiters(t, "k", count)
	equal(t, slices.Equal(s.queue("k"), before), true)

	ok(t, s.Do(background, "LOCK.BREAK", "k").Err())
	for _, outcome := range outcomes {
		ok(t, receive(t, outcome))
	}
}

func TestAnExhaustedPoolIsNoRefusalAndEndsNoWait(t *testing.T) {
	s, direct := setUp(t)
	holder := obtain(t, direct, "k", nil)

	options := &redis.Options{Addr: s.Options().Addr, PoolSize: 1, PoolTimeout: 100 * time.Millisecond}
	client := closing(t, redis.NewClient(options))
	outcome := visit(background, redislock.New(client), "k", waiting)
	s.awaitWaiters(t, "k", 1)

	onlyConnection := client.Conn()
	until(t, func() bool { return onlyConnection.Ping(background).Err() == nil })

	wraps(t, receive(t, visit(background, redislock.New(client), "free", nil)), redis.ErrPoolTimeout)
	equal(t, len(s.queue("k")), 1)

	ok(t, holder.Release(background))
	ok(t, onlyConnection.Close())
	ok(t, receive(t, outcome))
	s.awaitFree(t, "k")
}

func TestARenewalDoesNotQueueBehindRequests(t *testing.T) {
	s, _ := setUp(t)
	client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr, PoolSize: 4}))
	lock := obtain(t, redislock.New(client), "held", nil)

	var inFlight atomic.Int64
	renewed := make(chan struct{})
	client.AddHook(processHook(func(ctx context.Context, cmd redis.Cmder, next redis.ProcessHook) error {
		if cmd.Name() == "lock.reenter" {
			inFlight.Add(1)
			<-renewed
		}

		return next(ctx, cmd)
	}))

	var outcomes []<-chan error
	for i := range 100 {
		outcomes = append(outcomes, visit(background, redislock.New(client), fmt.Sprint(i), waiting))
	}
	until(t, func() bool { return inFlight.Load() >= 2 })

	ok(t, lock.Refresh(background, time.Hour, nil))
	equal(t, inFlight.Load() < 10, true)

	close(renewed)
	for _, outcome := range outcomes {
		ok(t, receive(t, outcome))
	}
}

func TestSessionsShareAConnectionAndAreLostTogether(t *testing.T) {
	s, locker := setUp(t)

	var locks []*redislock.Lock
	for i := range 20 {
		locks = append(locks, obtain(t, locker, fmt.Sprint(i), &redislock.Options{Wait: time.Hour, Session: true}))
	}
	equal(t, s.privateConnections(), 1)

	ok(t, locks[0].Release(background))
	ok(t, locks[1].Refresh(background, time.Hour, nil))
	ok(t, s.Do(background, "CLIENT", "KILL", "TYPE", "normal").Err())

	for _, lock := range locks[1:] {
		receive(t, lock.Lost())
		s.awaitFree(t, lock.Key())
	}
}

// mute is a socket that drops what is written to it while a flag is set.
type mute struct {
	net.Conn
	drops *atomic.Bool
}

func (m mute) Write(request []byte) (int, error) {
	if m.drops.Load() {
		return len(request), nil
	}

	return m.Conn.Write(request)
}

func TestASilentSessionIsLost(t *testing.T) {
	s, _ := setUp(t)

	var drops atomic.Bool
	client := s.dialing(t, func(socket net.Conn) net.Conn { return mute{Conn: socket, drops: &drops} })
	lock := obtain(t, redislock.New(client), "k", &redislock.Options{Wait: time.Hour, Session: true})

	drops.Store(true)
	receive(t, lock.Lost())
}

// rotation is a StreamingCredentialsProvider.
type rotation struct {
	listeners sync.Map
	user      atomic.Int64
}

func (r *rotation) current() auth.Credentials {
	return auth.NewBasicCredentials(fmt.Sprint("user", r.user.Load()), "secret")
}

func (r *rotation) Subscribe(listener auth.CredentialsListener) (auth.Credentials, auth.UnsubscribeFunc, error) {
	r.listeners.Store(listener, nil)

	return r.current(), func() error { r.listeners.Delete(listener); return nil }, nil
}

func (r *rotation) rotate() {
	r.user.Add(1)

	for listener := range r.listeners.Range {
		listener.(auth.CredentialsListener).OnNext(r.current())
	}
}

func TestASessionOutlivesRotatingCredentials(t *testing.T) {
	const rotations = 4

	s, _ := setUp(t)
	for user := range rotations + 1 {
		ok(t, s.Do(background, "ACL", "SETUSER", fmt.Sprint("user", user), "on", ">secret", "~*", "+@all").Err())
	}

	provider := &rotation{}
	client := closing(t, redis.NewClient(&redis.Options{Addr: s.Options().Addr, StreamingCredentialsProvider: provider}))
	lock := obtain(t, redislock.New(client), "k", &redislock.Options{Wait: time.Hour, Session: true})

	for user := 1; user <= rotations; user++ {
		provider.rotate()

		until(t, func() bool {
			ok(t, lock.Err())

			return slices.ContainsFunc(strings.Split(s.ClientList(background).Val(), "\n"), func(line string) bool {
				return strings.Contains(line, fmt.Sprintf("/%d/", thisProcess)) &&
					strings.Contains(line, fmt.Sprint("user=user", user))
			})
		})
	}

	ok(t, lock.Release(background))
}

func TestLocksFollowAPlannedSentinelFailover(t *testing.T) {
	t.Parallel()
	old := startServer(t, withModule()+"repl-diskless-sync-delay 0")
	promoted := startServer(t, withModule()+fmt.Sprint("replicaof 127.0.0.1 ", old.port))
	until(t, func() bool { return promoted.info("Replication", "master_link_status") == "up" })

	sentinel := startServer(t, fmt.Sprintf("sentinel monitor main 127.0.0.1 %d 1", old.port), "--sentinel")
	client := closing(t, redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName:    "main",
		SentinelAddrs: []string{sentinel.Options().Addr},
	}))
	locker := redislock.New(client)
	withSession := &redislock.Options{Wait: time.Hour, Session: true}

	holder := obtain(t, locker, "k", nil)
	session := obtain(t, locker, "session", withSession)
	outcome := visit(background, locker, "k", waiting)
	old.awaitWaiters(t, "k", 1)
	until(t, func() bool { return promoted.holds("k") && promoted.holds("session") })

	// Sentinel can't demote the old primary, which goes on answering, as it otherwise does for ten seconds.
	ok(t, old.Do(background, "ACL", "SETUSER", "default", "-replicaof", "-slaveof").Err())
	until(t, func() bool { return sentinel.Do(background, "SENTINEL", "FAILOVER", "main").Err() == nil })

	promoted.awaitWaiters(t, "k", 1)
	receive(t, session.Lost())

	ok(t, holder.Release(background))
	ok(t, receive(t, outcome))

	later := obtain(t, locker, "later", withSession)
	equal(t, promoted.holds("later"), true)
	equal(t, errors.Join(later.Err(), later.Release(background)), nil)
	equal(t, old.info("Replication", "role"), "master")
}
