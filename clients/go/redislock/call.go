package redislock

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/redis/go-redis/v9"
)

// answerTime is how long a server may take for a command that does not wait.
const answerTime = 5 * time.Second

// A sender runs a command, and leaves the outcome in it.
type sender func(context.Context, *redis.Cmd)

// call is a command on its way. It has a goroutine, because go-redis reads on when the context is cancelled.
type call struct {
	cmd  *redis.Cmd
	done chan struct{}
}

func start(ctx context.Context, send sender, args ...any) *call {
	c := &call{redis.NewCmd(ctx, args...), make(chan struct{})}
	go func() {
		growStack(0)
		send(ctx, c.cmd)
		close(c.done)
	}()
	return c
}

// growStack makes room for go-redis while the stack is empty. To copy a deep stack costs more than the command itself.
//
//go:noinline
func growStack(index int) byte {
	var room [6000]byte
	return room[index]
}

// result waits for the reply. The command goes on if the context or the time ends first.
func (c *call) result(ctx context.Context, limit time.Duration) (any, error) {
	timer := time.NewTimer(limit)
	defer timer.Stop()
	select {
	case <-c.done:
		return c.cmd.Val(), explained(c.cmd.Err())
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-timer.C:
		return nil, errNoAnswer
	}
}

func ask(ctx context.Context, send sender, args ...any) (any, error) {
	return start(ctx, send, args...).result(ctx, answerTime)
}

// backOff pauses before the next try: longer after more tries, and never the same for two clients.
func backOff(ctx context.Context, tries int, limit time.Duration) {
	select {
	case <-time.After(min(limit, rand.N(min(time.Second, 50*time.Millisecond<<min(tries, 5))))):
	case <-ctx.Done():
	}
}
