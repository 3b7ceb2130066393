package redislock

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

// idleTime is how long a connection stays open for the next wait.
const idleTime = 30 * time.Second

type dialer = func(ctx context.Context, network, address string) (net.Conn, error)

// connection is one connection of our own. In the program's pool, waiters would leave no room for the holder's release.
type connection struct {
	client *redis.Client
	home   *redis.Options
	expiry *time.Timer
}

// connect takes the address and the login from the program's client, and none of its limits.
func connect(home *redis.Options, dial dialer) *connection {
	return &connection{home: home, client: redis.NewClient(&redis.Options{
		Network: home.Network, Addr: home.Addr, Dialer: dial, DialTimeout: home.DialTimeout, DB: home.DB,
		Protocol: home.Protocol, ClientName: home.ClientName,
		Username: home.Username, Password: home.Password, AuthEmptyPassword: home.AuthEmptyPassword,

		CredentialsProvider:          home.CredentialsProvider,
		CredentialsProviderContext:   home.CredentialsProviderContext,
		StreamingCredentialsProvider: home.StreamingCredentialsProvider,
		OnConnect: func(ctx context.Context, conn *redis.Conn) error {
			if home.ClientName == "" {
				conn.ClientSetName(ctx, origin()) // A user without the right has no name.
			}
			if home.OnConnect == nil {
				return nil
			}
			return home.OnConnect(ctx, conn)
		},

		// A negative number switches the feature off.
		ReadTimeout: -2, WriteTimeout: -2, MaxRetries: -1, ConnMaxIdleTime: -1, PipelinePoolSize: -1,
		PoolSize: 1, DialerRetries: 1, ReadBufferSize: 1024, WriteBufferSize: 1024, DisableIdentity: true,
		MaintNotificationsConfig: &maintnotifications.Config{Mode: maintnotifications.ModeDisabled},
	})}
}

func (c *connection) send(ctx context.Context, cmd *redis.Cmd) {
	if errors.Is(c.client.Process(ctx, cmd), redis.ErrClosed) {
		cmd.SetErr(net.ErrClosed) // The other error would mean that the program has closed its client.
	}
}

func (c *connection) close() { _ = c.client.Close() }

// idle belongs to no Client, because programs make a Client for each lock, and never close it.
var idle = pool{byHome: map[*redis.Options][]*connection{}}

type pool struct {
	mutex  sync.Mutex
	byHome map[*redis.Options][]*connection
}

func (p *pool) take(home *redis.Options) *connection {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	last := len(p.byHome[home]) - 1
	if last < 0 {
		return connect(home, home.Dialer)
	}
	c := p.byHome[home][last]
	c.expiry.Stop()
	p.remove(home, last)
	return c
}

func (p *pool) put(c *connection) {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	p.byHome[c.home] = append(p.byHome[c.home], c)
	c.expiry = time.AfterFunc(idleTime, func() {
		if p.forget(c) {
			c.close()
		}
	})
}

// forget says whether the connection was still idle.
func (p *pool) forget(c *connection) bool {
	p.mutex.Lock()
	defer p.mutex.Unlock()
	index := slices.Index(p.byHome[c.home], c)
	if index >= 0 {
		p.remove(c.home, index)
	}
	return index >= 0
}

func (p *pool) remove(home *redis.Options, index int) {
	p.byHome[home] = slices.Delete(p.byHome[home], index, index+1)
	if len(p.byHome[home]) == 0 {
		delete(p.byHome, home)
	}
}

// send runs a command that waits. The end of ctx closes its connection.
func (p *pool) send(ctx context.Context, home *redis.Options, cmd *redis.Cmd) {
	c := p.take(home)
	stop := context.AfterFunc(ctx, c.close)
	c.send(ctx, cmd)
	// After an error, the next connection may lead to a better server.
	if err := cmd.Err(); stop() && (err == nil || errors.Is(err, redis.Nil)) {
		p.put(c)
	} else {
		c.close()
	}
}
