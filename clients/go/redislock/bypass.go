package redislock

// When a machine dies without closing its sockets, go-redis may wait for it for longer than a lease lasts. So a renewal
// that gets no answer is also sent past go-redis, to the primary that the other Sentinels or cluster members name.

import (
	"context"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// bypassTimeout limits each connect and command of a bypass. A server waits for its replicas for a second at most.
const bypassTimeout = 2 * time.Second

// canBypass says whether there is anybody to ask for a new primary.
func (c *Client) canBypass() bool {
	return c.sentinel != nil || c.link.cluster != nil && !c.link.hidesAddresses()
}

// hidesAddresses recognizes the clients of redis.NewFailoverClient and redis.NewFailoverClusterClient.
func (l *link) hidesAddresses() bool {
	if l.cluster != nil {
		return l.clusterOptions().ClusterSlots != nil
	}

	return usesSentinel(l.single)
}

func (c *claim) warnIfSentinelsAreUnknown() {
	if c.client.sentinel != nil || !c.client.link.hidesAddresses() {
		return
	}

	home, err := c.client.link.locate(c.background, c.serverKeys()[0])
	if err == nil && !home.hasWarnedOfSentinel.Swap(true) {
		c.client.reporter.warn("locks can be lost when a machine dies silently: " +
			"with Sentinel, pass your FailoverOptions as Config.Sentinel")
	}
}

// renewOrBypass renews through the program's client. After a silence or a transient error it tries the bypass, too.
// A failure of the bypass proves nothing, so the error is always that of the program's client.
func (l *Lock) renewOrBypass(ctx context.Context, r renewal) (bool, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// The results of the program's client are valid once returned is closed.
	var isSure bool
	var err error
	returned := make(chan struct{})

	go func() {
		isSure, err = l.renewOrReclaim(ctx, r)
		close(returned)

		if !transient(err) {
			cancel()
		}
	}()

	if !r.isOverdue {
		select {
		case <-returned:
			if !transient(err) {
				return isSure, err
			}
		case <-time.After(suspicionTime):
		}
	}

	for {
		if isSure, err := l.renewPastClient(ctx, r); err == nil {
			return isSure, nil
		}

		select {
		case <-returned:
			return isSure, err
		case <-time.After(watchTime):
		}
	}
}

func (l *Lock) renewPastClient(ctx context.Context, r renewal) (isSure bool, err error) {
	client := l.claim.client
	key := l.claim.serverKeys()[0]

	home, err := client.link.home(ctx, key)
	if err != nil {
		return false, err
	}

	address, err := home.bypass.currentSurvey(client, home).primaryOf(ctx, key)
	if err != nil {
		return false, err
	}

	r.bypass = home.bypass.linkTo(client.bypassOptions(home, address))

	return l.renewOrReclaim(ctx, r)
}

// bypassOptions has the login of the program's client, for another server and with short timeouts.
func (c *Client) bypassOptions(home node, address string) *redis.Options {
	program := home.client.Options()

	options := impatientOptions(program, address)
	options.PoolSize = program.PoolSize
	options.StreamingCredentialsProvider = program.StreamingCredentialsProvider

	if c.sentinel != nil {
		// The dialer of a failover client ignores the address, and asks the Sentinel that may be dead.
		options.Dialer = c.sentinel.Dialer
		options.TLSConfig = c.sentinel.TLSConfig
	} else {
		options.Dialer = home.dial
	}

	return options
}

func impatientOptions(login *redis.Options, address string) *redis.Options {
	options := privateOptions(login)
	options.Addr = address
	options.DialTimeout = bypassTimeout
	options.ReadTimeout = bypassTimeout
	options.WriteTimeout = bypassTimeout

	return options
}

// bypass is shared by all leases at one server, so its surveys and connections don't grow with their number.
type bypass struct {
	mutex   sync.Mutex
	survey  *survey
	clients map[string]*redis.Client
	idle    *time.Timer
}

// currentSurvey starts a survey, unless one is running or has just ended.
func (b *bypass) currentSurvey(client *Client, home node) *survey {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	if b.survey == nil || b.survey.isStale() {
		b.survey = startSurvey(client, home)
	}

	return b.survey
}

func (b *bypass) linkTo(options *redis.Options) *link {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	if b.clients == nil {
		b.clients = map[string]*redis.Client{}
		b.idle = time.AfterFunc(idleTime, b.close)
	}
	b.idle.Reset(idleTime)

	client := b.clients[options.Addr]
	if client == nil {
		client = redis.NewClient(options)
		b.clients[options.Addr] = client
	}

	return &link{client: client, single: nodeOf(client)}
}

// close ends the connections. The next renewal that needs them opens new ones.
func (b *bypass) close() {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	if b.clients == nil {
		return
	}

	for _, client := range b.clients {
		// Close may wait for a read that is blocked.
		go func() { _ = client.Close() }()
	}

	b.clients = nil
	b.idle.Stop()
}
