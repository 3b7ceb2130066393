package redislock

import (
	"context"
	"errors"
	"runtime"
	"sync"
	"sync/atomic"
	"weak"

	"github.com/redis/go-redis/v9"
)

// node is one server, as the program's client knows it. With Sentinel it is whichever server is the primary.
type node struct {
	client server
	*nodeState
}

// nodeState is what all Clients of one go-redis client share for one server, because many programs make a Client for
// each lock. It refers to that go-redis client only through open connections, so both can be collected.
type nodeState struct {
	gate    *gate
	turns   turns
	primary primaryProbe

	// mutex is held to open the mailbox or the session. Each is nil unless it is in use.
	mutex   sync.Mutex
	mailbox atomic.Pointer[mailbox]
	session atomic.Pointer[session]

	// noMailboxUntil is a reading of the clock. Before it, waiters don't try to open a mailbox.
	noMailboxUntil atomic.Int64
}

// nodeStates maps a weak.Pointer[redis.Options] to the *nodeState of the client with these options.
var nodeStates sync.Map

func nodeOf(client server) node {
	options := client.Options()
	key := weak.Make(options)

	state, found := nodeStates.Load(key)
	if !found {
		state, found = nodeStates.LoadOrStore(key, &nodeState{gate: newGate(options.PoolSize)})
	}
	if !found {
		runtime.AddCleanup(options, nodeStates.Delete, any(key))
	}

	return node{client: client, nodeState: state.(*nodeState)}
}

// isClosed says whether the program has closed its client. go-redis tells that only as the error of a command.
func (n node) isClosed() bool {
	pool, ok := n.client.(interface{ PoolStats() *redis.PoolStats })
	if !ok || pool.PoolStats().TotalConns > 0 {
		return false
	}

	// With this context, an open client sends nothing.
	ctx, cancel := context.WithCancel(context.Background())
	cancel()

	return errors.Is(n.client.Process(ctx, redis.NewCmd(ctx, "PING")), redis.ErrClosed)
}

func (n *nodeState) closeIdleConnections() {
	if box := n.mailbox.Load(); box != nil {
		box.closeIfIdleFor(0)
	}

	if session := n.session.Load(); session != nil {
		session.closeIfIdleFor(0)
	}
}
