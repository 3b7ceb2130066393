package redislock_test

// Obtain and TakeOver may renew a lease before they return its Lock. If that renewal gets no reply, it can still reach
// the server after the program has extended the lease.

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// lateNetwork lies between a client and its server. Each fault happens once after it is switched on. The client sees
// io.EOF, after which go-redis would resend an ordinary command by itself.
type lateNetwork struct {
	server *server
	client *redis.Client
	// keepsRenewal puts the next renewal into kept, and not on the wire.
	keepsRenewal atomic.Bool
	kept         chan []byte
	// staysSilent leaves the connection of that renewal open, so that the client times out.
	staysSilent atomic.Bool
	// losesGrant sends the next request for several keys, but loses its reply.
	losesGrant atomic.Bool
}

func newLateNetwork(t *testing.T) *lateNetwork {
	s, _ := setUp(t)

	network := &lateNetwork{server: s, kept: make(chan []byte, 1)}
	network.client = s.dialing(t, func(socket net.Conn) net.Conn { return lateSocket{Conn: socket, network: network} })

	return network
}

// deliver returns when the server has run the renewal that was kept.
func (n *lateNetwork) deliver(t *testing.T) {
	socket, err := net.Dial("tcp", n.server.Options().Addr)
	ok(t, err)
	defer func() { _ = socket.Close() }()

	ok(t, sendAndDropReply(socket, receive(t, n.kept)))
}

func sendAndDropReply(socket net.Conn, request []byte) error {
	if _, err := socket.Write(request); err != nil {
		return err
	}

	_, err := bufio.NewReader(socket).ReadString('\n')

	return err
}

type lateSocket struct {
	net.Conn
	network *lateNetwork
}

func (s lateSocket) Write(request []byte) (int, error) {
	switch {
	case bytes.Contains(request, []byte("RENEW\r\n")) && s.network.keepsRenewal.Swap(false):
		s.network.kept <- bytes.Clone(request)
		if s.network.staysSilent.Load() {
			return len(request), nil
		}
	case bytes.Contains(request, []byte("LOCK.MACQUIRE")) && s.network.losesGrant.Swap(false):
		_ = sendAndDropReply(s.Conn, request)
	default:
		return s.Conn.Write(request)
	}

	return 0, io.EOF
}

// obtainAfterWait needs a renewal, because a waiter asks for a lease of at most 30 seconds.
func (n *lateNetwork) obtainAfterWait(t *testing.T, keys ...string) *redislock.Lock {
	rival := obtain(t, redislock.New(n.server.Client), "k", nil)

	var lock *redislock.Lock
	outcome := make(chan error, 1)
	go func() {
		var err error
		lock, err = redislock.ObtainMulti(background, n.client, keys, shortRenewal, waiting)
		outcome <- err
	}()

	n.server.awaitWaiters(t, "k", 1)
	ok(t, rival.Release(background))
	ok(t, receive(t, outcome))

	return lock
}

// obtainAfterHeld needs a renewal, because the reply HELD does not say how old the lease is.
func (n *lateNetwork) obtainAfterHeld(t *testing.T) *redislock.Lock {
	n.losesGrant.Store(true)

	lock, err := redislock.ObtainMulti(background, n.client, []string{"k", "other"}, shortRenewal, waiting)
	ok(t, err)

	return lock
}

func (n *lateNetwork) takeOver(t *testing.T, ttl time.Duration, opt *redislock.Options) *redislock.Lock {
	first := obtain(t, redislock.New(n.server.Client), "k", nil)

	lock, err := redislock.New(n.client).TakeOver(background, "k", first.Token(), ttl, opt)
	ok(t, err)

	return lock
}

// firstRenewals are the ways to a lock of "k" that begins with a renewal for shortRenewal.
var firstRenewals = map[string]func(*testing.T, *lateNetwork) *redislock.Lock{
	"after a wait": func(t *testing.T, n *lateNetwork) *redislock.Lock {
		return n.obtainAfterWait(t, "k")
	},
	"after a wait for several keys": func(t *testing.T, n *lateNetwork) *redislock.Lock {
		return n.obtainAfterWait(t, "k", "other")
	},
	"after HELD": func(t *testing.T, n *lateNetwork) *redislock.Lock {
		return n.obtainAfterHeld(t)
	},
	"in a takeover": func(t *testing.T, n *lateNetwork) *redislock.Lock {
		return n.takeOver(t, shortRenewal, nil)
	},
	"in a takeover with a session": func(t *testing.T, n *lateNetwork) *redislock.Lock {
		return n.takeOver(t, shortRenewal, &redislock.Options{Session: true})
	},
}

func TestAnUnansweredFirstRenewalLimitsALongerRefresh(t *testing.T) {
	t.Parallel()

	for name, take := range firstRenewals {
		t.Run(name, func(t *testing.T) {
			network := newLateNetwork(t)
			network.keepsRenewal.Store(true)
			lock := take(t, network)

			ok(t, lock.Refresh(background, time.Hour, nil))
			equal(t, network.server.PTTL(background, "k").Val() > 2*shortRenewal, true)

			network.deliver(t)
			equal(t, network.server.PTTL(background, "k").Val() > 2*shortRenewal, false)

			reliesOnlyOnTheShortRenewal(t, lock)
			ok(t, lock.Release(background))
		})
	}
}

func TestAFirstRenewalThatTimesOutLimitsALongerRefresh(t *testing.T) {
	network := newLateNetwork(t)
	network.keepsRenewal.Store(true)
	network.staysSilent.Store(true)

	// go-redis is still waiting for the reply when the second copy succeeds.
	network.client = network.client.WithTimeout(time.Hour)
	lock := network.obtainAfterWait(t, "k")

	ok(t, lock.Refresh(background, time.Hour, nil))
	network.deliver(t)

	reliesOnlyOnTheShortRenewal(t, lock)
	ok(t, lock.Release(background))
}

func TestAnAnsweredFirstRenewalDoesNotLimitARefresh(t *testing.T) {
	t.Parallel()

	for name, take := range firstRenewals {
		t.Run(name, func(t *testing.T) {
			reliesOnALongerRefresh(t, take(t, newLateNetwork(t)))
		})
	}
}

// failsBeforeSending is a client whose first command does not get a connection.
type failsBeforeSending struct {
	*redis.Client
	hasFailed atomic.Bool
}

func (c *failsBeforeSending) Process(ctx context.Context, cmd redis.Cmder) error {
	if !c.hasFailed.Swap(true) {
		return redis.ErrPoolTimeout
	}

	return c.Client.Process(ctx, cmd)
}

func TestAFirstRenewalThatWasNeverSentDoesNotLimitARefresh(t *testing.T) {
	s, locker := setUp(t)
	first := obtain(t, locker, "k", nil)

	client := &failsBeforeSending{Client: s.Client}
	lock, err := redislock.New(client).TakeOver(background, "k", first.Token(), shortRenewal, nil)
	ok(t, err)
	equal(t, client.hasFailed.Load(), true)

	reliesOnALongerRefresh(t, lock)
}

func reliesOnALongerRefresh(t *testing.T, lock *redislock.Lock) {
	t.Helper()
	ok(t, lock.Refresh(background, time.Hour, nil))

	left, err := lock.TTL(background)
	ok(t, err)
	if left <= shortRenewal {
		t.Fatalf("the holder relies on %v, want more than %v", left, shortRenewal)
	}

	ok(t, lock.Release(background))
}

func TestAnExtensionOutlastsALateFirstRenewalAndThenEnds(t *testing.T) {
	const ttl = 8 * time.Second

	network := newLateNetwork(t)
	network.keepsRenewal.Store(true)
	lock := network.takeOver(t, ttl, nil)

	ok(t, lock.Refresh(background, 3*ttl, nil))
	network.deliver(t)

	// The late renewal alone would have ended the lease by now, and so would a single further one.
	time.Sleep(2 * ttl)
	ok(t, lock.Err())
	equal(t, network.server.holds("k"), true)

	network.server.awaitFree(t, "k")
	wraps(t, lock.Err(), redislock.ErrLockNotHeld)
}
