package redislock

import (
	"context"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

// answerTime is how long a server may take for a command that does not wait.
const answerTime = 5 * time.Second

// call is a command on its way through the program's client. It has a goroutine, because go-redis reads on when the
// context is cancelled.
type call struct {
	cmd *redis.Cmd
	// key selects the server in a cluster.
	key  string
	lane lane
	// The time behind our own commands is not the server's, so answerTime begins after the gate unless this is set.
	countsTimeAtGate bool
	// ttl is the argument of that name, if the command has one.
	ttl ttlArgument
	// onReturn, if set, gets the reply of go-redis, even if nobody waits for it any more.
	onReturn func(reply)

	// settled is closed when reply is set: go-redis has returned, or answerTime is over.
	settled    chan struct{}
	settleOnce sync.Once
	reply      reply

	// While the call has a slot of a gate, this is that gate.
	gate          atomic.Pointer[gate]
	answersBefore uint64
}

type reply struct {
	value any
	err   error
	// sentAt is a moment before the command was sent. Leases count from there.
	sentAt time.Duration
}

// start sends the command in the background.
func (c *call) start(ctx context.Context, link *link) *call {
	c.settled = make(chan struct{})

	go func() {
		growStack(0)

		result := c.run(ctx, link)
		if c.onReturn != nil {
			c.onReturn(result)
		}
		c.settle(result)
	}()

	return c
}

// wait returns the reply. The command goes on if the context ends first.
func (c *call) wait(ctx context.Context) reply {
	select {
	case <-c.settled:
		return c.reply
	case <-ctx.Done():
		return reply{err: ctx.Err()}
	}
}

func (c *call) run(ctx context.Context, link *link) reply {
	overdue := time.AfterFunc(answerTime, func() {
		c.leaveGate(errNoAnswer)
		c.settle(reply{err: errNoAnswer})
	})
	defer overdue.Stop()

	node, err := link.locate(ctx, c.key)
	if err != nil {
		return reply{err: err}
	}

	if !node.gate.tryEnter(c.lane) {
		if !c.countsTimeAtGate {
			overdue.Stop()
		}
		if err := node.gate.enter(ctx, c.lane); err != nil {
			return reply{err: err}
		}
		if !c.countsTimeAtGate {
			overdue.Reset(answerTime)
		}
	}
	c.answersBefore = node.gate.answers.Load()
	c.gate.Store(node.gate)

	sentAt := now()
	link.process(ctx, c.cmd)
	value, err := c.cmd.Result()

	switch {
	case answered(err):
		node.gate.answers.Add(1)
		c.leaveGate(nil)
	case (timedOut(err) || dialFailed(err)) && !isOver(ctx):
		c.leaveGate(err)
	default:
		c.leaveGate(nil)
	}

	return reply{value: value, err: explained(err), sentAt: sentAt}
}

// leaveGate frees the slot, if the call has one. silence is set if the server may be unreachable.
func (c *call) leaveGate(silence error) {
	gate := c.gate.Swap(nil)
	if gate == nil {
		return
	}

	if silence != nil {
		gate.failIfSilent(c.answersBefore, silence)
	}
	gate.leave(c.lane)
}

func (c *call) settle(result reply) {
	c.settleOnce.Do(func() {
		c.reply = result
		close(c.settled)
	})
}

// isOver looks at the deadline, too, because a socket with that deadline may time out before the context does.
func isOver(ctx context.Context) bool {
	deadline, limited := ctx.Deadline()

	return ctx.Err() != nil || limited && !time.Now().Before(deadline)
}

// ttlArgument is a number of milliseconds that notices when go-redis writes it to a connection. The error of a command
// does not tell whether it was sent, and one that was never sent needs no clean-up.
type ttlArgument struct {
	milliseconds int64
	state        atomic.Int32
	// digits saves an allocation for each request.
	digits [16]byte
}

const (
	unsent int32 = iota
	sent
	abandoned
)

// MarshalBinary is how go-redis writes an argument.
func (t *ttlArgument) MarshalBinary() ([]byte, error) {
	t.state.CompareAndSwap(unsent, sent)
	if t.state.Load() == abandoned {
		return nil, errAbandoned
	}

	return strconv.AppendInt(t.digits[:0], t.milliseconds, 10), nil
}

// String is how logs and traces show an argument.
func (t *ttlArgument) String() string {
	return strconv.FormatInt(t.milliseconds, 10)
}

// abandon returns true if the command has not been sent. Then it never will be.
func (t *ttlArgument) abandon() bool {
	t.state.CompareAndSwap(unsent, abandoned)

	return t.state.Load() == abandoned
}

// growStack makes room for go-redis while the stack is empty. To copy a deep stack costs more than the command itself.
//
//go:noinline
func growStack(index int) byte {
	var room [6000]byte

	return room[index]
}

// backOff pauses before the next try: longer after more tries, and never the same for two clients.
func backOff(ctx context.Context, tries int, limit time.Duration) {
	longest := min(time.Second, 50*time.Millisecond<<min(tries, 5))

	select {
	case <-time.After(min(limit, rand.N(longest))):
	case <-ctx.Done():
	}
}
