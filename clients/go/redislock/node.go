package redislock

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"reflect"
	"runtime"
	"sync"
	"sync/atomic"
	"time"
	"weak"

	"github.com/redis/go-redis/v9"
)

// node is one server, as the program's client knows it. With Sentinel it is whichever server is the primary.
type node struct {
	client server
	*nodeState
}

// nodeState is what all Clients of one go-redis client share for one server, because many programs make a Client for
// each lock. It refers to that go-redis client only through open connections and renewed locks, so both can be
// collected.
type nodeState struct {
	gate    *gate
	turns   turns
	primary primaryProbe
	bypass  bypass

	schedule schedule
	renewals renewalQueue

	// mutex is held to open the mailbox or the session. Each is nil unless it is in use.
	mutex   sync.Mutex
	mailbox atomic.Pointer[mailbox]
	session atomic.Pointer[session]

	// mailboxDeniedUntil is a reading of the clock. Before it, only waits ask for a mailbox.
	mailboxDeniedUntil  atomic.Int64
	hasWarnedOfSentinel atomic.Bool
	// hasReplicas is set when a reply has shown that the module has the setting replicas.
	hasReplicas atomic.Bool
}

// nodeStates maps a weak pointer to the identity of a go-redis client to its *nodeState.
var nodeStates sync.Map

func nodeOf(client server) node {
	identity := identityOf(client)
	key := weak.Make(identity)

	state, found := nodeStates.Load(key)
	if !found {
		state, found = nodeStates.LoadOrStore(key, &nodeState{gate: newGate(client.Options().PoolSize)})
	}
	if !found {
		runtime.AddCleanup(identity, nodeStates.Delete, any(key))
	}

	return node{client: client, nodeState: state.(*nodeState)}
}

// identityOf returns an address that is never read. It is that of the client's pool, which the copies from WithTimeout
// share. Without access to the pool it is that of the options, so each copy has private connections of its own.
func identityOf(client server) *byte {
	identity := reflect.ValueOf(client.Options())

	if inner, found := unwrap[*redis.Client](reflect.ValueOf(client), deepestWrapping); found && poolField() != nil {
		if pool := reflect.ValueOf(inner).Elem().FieldByIndex(poolField()).Elem(); pool.Kind() == reflect.Pointer {
			identity = pool
		}
	}

	return (*byte)(identity.UnsafePointer())
}

// poolField locates a private field, because nothing public tells which clients share a pool. It is nil if that fails.
var poolField = sync.OnceValue(func() []int {
	field, found := reflect.TypeFor[redis.Client]().FieldByName("connPool")
	if !found || field.Type.Kind() != reflect.Interface {
		slog.Error("redislock: this version of go-redis is not fully supported: " +
			"each client from WithTimeout needs connections of its own")

		return nil
	}

	return field.Index
})

// isClosed says whether the program has closed its client. go-redis tells that only as the error of a command.
func (n node) isClosed(ctx context.Context) bool {
	pool, ok := n.client.(interface{ PoolStats() *redis.PoolStats })
	if !ok || pool.PoolStats().TotalConns > 0 {
		return false
	}

	// With this context, an open client sends nothing.
	ctx, cancel := context.WithCancel(ctx)
	cancel()

	err := catchPanic(func() error { return n.client.Process(ctx, redis.NewCmd(ctx, "PING")) })

	return errors.Is(err, redis.ErrClosed)
}

// dial opens a socket with the dialer of the program's client.
func (n node) dial(ctx context.Context, network, address string) (socket net.Conn, err error) {
	err = catchPanic(func() (err error) {
		socket, err = n.client.Options().Dialer(ctx, network, address)
		return err
	})

	return socket, err
}

// hasDeniedMailbox says whether the user has lately lacked the permission for a mailbox. Asking again costs a new
// connection each time.
func (n *nodeState) hasDeniedMailbox() bool {
	return now() < time.Duration(n.mailboxDeniedUntil.Load())
}

func (n *nodeState) closeIdleConnections() {
	n.bypass.close()

	if box := n.mailbox.Load(); box != nil {
		box.closeIfIdleFor(0)
	}

	if session := n.session.Load(); session != nil {
		session.closeIfIdleFor(0)
	}
}
