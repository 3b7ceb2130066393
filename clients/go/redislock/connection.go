package redislock

import (
	"context"
	"errors"
	"net"
	"reflect"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

const (
	// idleTime is how long a private connection stays open for the next wait or session lock.
	idleTime = 10 * time.Second
	// watchTime is how often we look at things that go-redis gives no notice of.
	watchTime = 250 * time.Millisecond
)

// errClientClosed is transient, unlike redis.ErrClosed, since a cluster client also closes the client of a node that
// is gone. The next request finds out which it was.
var errClientClosed = errors.New("redislock: the go-redis client of this server was closed")

// connection is a private connection, outside the program's pool. It has one socket, and never reconnects.
// One goroutine at a time may send commands.
type connection struct {
	client *redis.Client
	home   node
	login  *streamedLogin

	alive context.Context
	close context.CancelCauseFunc

	dialed atomic.Bool
	peer   atomic.Pointer[peer]
}

// connect takes the address and the login from the program's client, and none of its limits. The socket is opened for
// the first command, and given to wrap unless that is nil. It is closed when ctx ends.
func connect(ctx context.Context, home node, wrap func(net.Conn) net.Conn) *connection {
	c := &connection{home: home}
	c.alive, c.close = context.WithCancelCause(ctx)

	options := privateOptions(home.client.Options())
	options.Dialer = func(ctx context.Context, network, address string) (net.Conn, error) {
		socket, err := c.dial(ctx, network, address)
		if err != nil {
			return nil, err
		}
		if wrap != nil {
			socket = wrap(socket)
		}

		// To close the client is not enough: go-redis 9.19 first waits for a read that is blocked.
		context.AfterFunc(c.alive, func() { _ = socket.Close() })

		return socket, nil
	}

	if provider := home.client.Options().StreamingCredentialsProvider; provider != nil {
		c.login = &streamedLogin{provider: provider, alive: c.alive}
		options.CredentialsProviderContext = c.login.subscribe
	}

	c.client = redis.NewClient(options)
	context.AfterFunc(c.alive, func() { _ = c.client.Close() })

	return c
}

func privateOptions(program *redis.Options) *redis.Options {
	options := &redis.Options{
		Network:     program.Network,
		Addr:        program.Addr,
		DialTimeout: program.DialTimeout,
		DB:          program.DB,
		Protocol:    program.Protocol,
		ClientName:  program.ClientName,

		Username:                   program.Username,
		Password:                   program.Password,
		CredentialsProvider:        program.CredentialsProvider,
		CredentialsProviderContext: program.CredentialsProviderContext,

		OnConnect: func(ctx context.Context, conn *redis.Conn) error {
			if program.ClientName == "" {
				conn.ClientSetName(ctx, origin()) // A user without the right has no name.
			}
			if program.OnConnect == nil {
				return nil
			}

			return program.OnConnect(ctx, conn)
		},

		PoolSize:        1,
		DialerRetries:   1,
		ReadBufferSize:  4096,
		WriteBufferSize: 1024,
		DisableIdentity: true,

		// A negative number switches the feature off.
		ReadTimeout:     -2,
		WriteTimeout:    -2,
		MaxRetries:      -1,
		ConnMaxIdleTime: -1,

		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	}

	// Older versions of go-redis lack these two options.
	fields := reflect.ValueOf(options).Elem()
	if field := fields.FieldByName("PipelinePoolSize"); field.IsValid() {
		field.SetInt(-1)
	}
	if field := fields.FieldByName("AuthEmptyPassword"); field.IsValid() {
		field.Set(reflect.ValueOf(program).Elem().FieldByName("AuthEmptyPassword"))
	}

	return options
}

func (c *connection) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if c.dialed.Swap(true) {
		return nil, errConnectionClosed
	}

	socket, err := c.home.dial(ctx, network, address)
	if err != nil {
		return nil, err
	}

	if usesSentinel(c.home) {
		c.peer.Store(peerOf(socket, time.Now()))
		go every(c.alive, probeTime, func() { c.closeIfMoved(probeTime / 2) })
	}

	return socket, nil
}

// closeIfMoved closes the connection if Sentinel names another primary. Sentinel's answer may be up to maxAge old.
func (c *connection) closeIfMoved(maxAge time.Duration) {
	connected := c.peer.Load()
	if connected == nil {
		return
	}

	primary := c.home.primary.find(c.alive, c.home, maxAge)
	if primary != nil && primary.seenAt.After(connected.seenAt) && primary.address != connected.address {
		c.close(errMoved)
	}
}

// closeAfter limits the time for a command. Stop the timer when it has been answered.
func (c *connection) closeAfter(limit time.Duration) *time.Timer {
	return time.AfterFunc(limit, func() { c.close(errNoAnswer) })
}

func (c *connection) ask(args ...any) reply {
	return c.askAll([][]any{args})[0]
}

// askAll sends the commands in one round trip. It returns when they are answered or the connection has ended.
func (c *connection) askAll(commands [][]any) []reply {
	if c.login != nil {
		c.login.renew(c.client)
	}

	pipeline := c.client.Pipeline()
	cmds := make([]*redis.Cmd, len(commands))
	for i, args := range commands {
		cmds[i] = pipeline.Do(c.alive, args...)
	}

	sentAt := now()
	failure := catchPanic(func() error {
		_, err := pipeline.Exec(c.alive)
		return err
	})
	if !answered(failure) {
		// If the connection was closed before, it keeps that cause, which says more.
		c.close(failure)
	}

	replies := make([]reply, len(cmds))
	for i, cmd := range cmds {
		value, err := cmd.Result()
		if value == nil && err == nil {
			// The login has failed, so the command was not sent.
			err = failure
		}
		if !answered(err) {
			c.close(err)
			err = context.Cause(c.alive)
		}

		replies[i] = reply{value: value, err: err, sentAt: sentAt}
	}

	return replies
}

// watchForClose calls stop when the program closes its client, unless ctx ends first.
func watchForClose(ctx context.Context, home node, stop context.CancelCauseFunc) {
	every(ctx, watchTime, func() {
		if home.isClosed(ctx) {
			stop(errClientClosed)
		}
	})
}

// every calls look again and again, until ctx ends.
func every(ctx context.Context, interval time.Duration, look func()) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()

	for {
		select {
		case <-ticker.C:
			look()
		case <-ctx.Done():
			return
		}
	}
}
