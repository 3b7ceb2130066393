package redislock

import (
	"context"
	"sync/atomic"
)

// widestLane is the most commands of one lane that are in flight to one server.
const widestLane = 16

type lane int

const (
	// requestLane is for requests for a lock, the renewals that complete them, and queries.
	requestLane lane = iota
	// holderLane is for renewals and releases, so that they never queue behind a crowd of requests.
	holderLane
)

// gate limits the commands in flight to one server. Without it, a crowd of waiters would take up the program's pool.
type gate struct {
	lanes [2]chan struct{}
	// answers counts replies. It tells a server that is silent from one connection that is.
	answers atomic.Uint64
	outage  atomic.Pointer[outage]
}

// outage is the next time that the server stops answering.
type outage struct {
	begun chan struct{}
	cause error
}

func newGate(poolSize int) *gate {
	width := min(max(poolSize/2, 1), widestLane)

	g := &gate{}
	g.lanes[requestLane] = make(chan struct{}, width)
	g.lanes[holderLane] = make(chan struct{}, width)
	g.outage.Store(&outage{begun: make(chan struct{})})

	return g
}

func (g *gate) tryEnter(lane lane) bool {
	select {
	case g.lanes[lane] <- struct{}{}:
		return true
	default:
		return false
	}
}

// enter waits for room, first come first served, for as long as the server answers others.
func (g *gate) enter(ctx context.Context, lane lane) error {
	outage := g.outage.Load()

	select {
	case g.lanes[lane] <- struct{}{}:
		return nil
	case <-outage.begun:
		return outage.cause
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (g *gate) inFlight(lane lane) int {
	return len(g.lanes[lane])
}

func (g *gate) leave(lane lane) {
	<-g.lanes[lane]
}

// failIfSilent fails all commands that wait at the gate, if there was no reply since answers had this value. Otherwise
// each of them would wait for its own timeout, one after the other.
func (g *gate) failIfSilent(answers uint64, cause error) {
	if g.answers.Load() != answers {
		return
	}

	current := g.outage.Swap(&outage{begun: make(chan struct{})})
	current.cause = cause
	close(current.begun)
}
