package redislock

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// answerTime is how long a server may take for a command that does not wait.
	answerTime = 5 * time.Second
	// suspicionTime is when a silent node of a cluster may have been replaced.
	suspicionTime = time.Second
	// mostBlocking is how many requests may block a connection of the pool while the replicas confirm them.
	mostBlocking = 2
)

// call is a command on its way through the program's client. It has a goroutine, because go-redis reads on when the
// context is cancelled.
type call struct {
	cmd *redis.Cmd
	// key selects the server in a cluster.
	key         string
	keyPosition int8
	lane        lane
	// timeout replaces answerTime, unless it is 0.
	timeout time.Duration
	// The time behind our own commands is not the server's, so answerTime begins after the gate unless this is set.
	countsTimeAtGate bool
	// mayShareConfirmation lets a request of a burst end with errWouldBlock, so that it is sent again with a mailbox.
	mayShareConfirmation bool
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

// start sends the command in the background.
func (c *call) start(ctx context.Context, link *link, args ...any) *call {
	c.cmd = c.newCmd(ctx, args)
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
	timeout := cmp.Or(c.timeout, answerTime)
	overdue := time.AfterFunc(timeout, func() {
		c.leaveGate(errNoAnswer)
		c.settle(reply{err: errNoAnswer})
	})
	defer overdue.Stop()

	node, err := link.locate(ctx, c.key)
	if err != nil {
		return reply{err: err}
	}

	if link.cluster != nil {
		defer time.AfterFunc(suspicionTime, func() { c.giveUpIfReplaced(ctx, link, node) }).Stop()
	}

	isGateFull := !node.gate.tryEnter(c.lane)
	if isGateFull {
		if !c.countsTimeAtGate {
			overdue.Stop()
		}
		if err := node.gate.enter(ctx, c.lane); err != nil {
			return reply{err: err}
		}
		if !c.countsTimeAtGate {
			overdue.Reset(timeout)
		}
	}
	c.answersBefore = node.gate.answers.Load()
	c.gate.Store(node.gate)

	isInBurst := isGateFull || node.gate.inFlight(c.lane) > mostBlocking
	mustNotBlock := c.mayShareConfirmation && isInBurst && node.mayHaveMailbox()

	if mustNotBlock && node.hasReplicas.Load() {
		c.leaveGate(nil)
		return reply{err: errWouldBlock}
	}
	if mustNotBlock {
		// No mailbox has this name. The server answers as usual, or with NOMAILBOX if it would have to block. So a server
		// without the setting replicas costs no private connection.
		c.cmd = c.newCmd(ctx, append(c.cmd.Args(), "VIA", "none", 1))
	}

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

	switch {
	case mustNotBlock && codeOf(err) == "NOMAILBOX":
		node.hasReplicas.Store(true)
		err = fmt.Errorf("%w: %w", errWouldBlock, err)
	case mustNotBlock && isUnknownOption(err):
		node.noteNoMailbox()
		err = fmt.Errorf("%w: %w", errWouldBlock, err)
	}

	return reply{value: value, err: explained(err), sentAt: sentAt}
}

func (c *call) newCmd(ctx context.Context, args []any) *redis.Cmd {
	cmd := redis.NewCmd(ctx, args...)
	cmd.SetFirstKeyPos(c.keyPosition)

	return cmd
}

// giveUpIfReplaced asks the other nodes who has the key, because a node that is dead does not say so itself.
func (c *call) giveUpIfReplaced(ctx context.Context, link *link, silent node) {
	for {
		link.reloadSlots()

		select {
		case <-c.settled:
			return
		case <-time.After(watchTime):
		}

		if current, err := link.locate(ctx, c.key); err == nil && current.nodeState != silent.nodeState {
			c.leaveGate(errMoved)
			c.settle(reply{err: errMoved})

			return
		}
	}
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
