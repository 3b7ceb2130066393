package redislock

import (
	"context"
	"fmt"
	"net"
	"sync"
	"time"
)

// probeTime is how often a private connection checks that it leads to Sentinel's primary.
const probeTime = time.Second

// usesSentinel recognizes a client of redis.NewFailoverClient by the placeholder that it has for an address.
func usesSentinel(home node) bool {
	return home.client.Options().Addr == "FailoverClient"
}

// peer is the server that the program's dialer led to at some time.
type peer struct {
	address string
	seenAt  time.Time
}

func peerOf(socket net.Conn, seenAt time.Time) *peer {
	return &peer{address: fmt.Sprint(socket.RemoteAddr()), seenAt: seenAt}
}

// primaryProbe finds out which server is the primary. After a planned failover the old one goes on answering for about
// ten seconds. go-redis then closes the connections of its own pool, and tells nobody else. Its dialer is the only way
// to its knowledge, so the probe opens a connection and closes it again.
type primaryProbe struct {
	mutex    sync.Mutex
	probedAt time.Time
	found    *peer
}

// find returns nil if the primary can't be reached. It probes unless the last result is younger than maxAge.
func (p *primaryProbe) find(ctx context.Context, home node, maxAge time.Duration) *peer {
	oldest := time.Now().Add(-maxAge)

	p.mutex.Lock()
	defer p.mutex.Unlock()

	if p.probedAt.After(oldest) {
		return p.found
	}

	ctx, cancel := context.WithTimeout(ctx, answerTime)
	defer cancel()

	p.probedAt = time.Now()
	p.found = nil

	options := home.client.Options()
	if socket, err := home.dial(ctx, options.Network, options.Addr); err == nil {
		p.found = peerOf(socket, p.probedAt)
		_ = socket.Close()
	}

	return p.found
}
