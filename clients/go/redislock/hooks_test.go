package redislock_test

// What a tracer sees, whether it is a hook of go-redis or a wrapper of its client.

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"
	"redislock"
)

// tracingWrapper hides the options of its client, and has a Process of its own.
type tracingWrapper struct {
	redis.UniversalClient
	commands chan string
}

func (w tracingWrapper) Process(ctx context.Context, cmd redis.Cmder) error {
	w.commands <- cmd.String()

	return w.UniversalClient.Process(ctx, cmd)
}

func TestAWrapperSeesARequestWithItsTTL(t *testing.T) {
	s, _ := setUp(t)
	wrapper := tracingWrapper{UniversalClient: s.Client, commands: make(chan string, 100)}

	lock := obtain(t, redislock.New(wrapper), "k", nil)
	says(t, receive(t, wrapper.commands), "LOCK.REENTER k "+lock.Token()+" 3600000 ")
}
