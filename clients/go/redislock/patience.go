package redislock

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"time"
)

const (
	// retryTime is the default of Config.RetryFor.
	retryTime = 5 * time.Second
	// mostResets is how many new connections may break before that counts as an outage.
	mostResets = 4
)

// patience is the time for which one call may wait.
type patience struct {
	// The wait for other holders lasts until end. The strategy, if there is one, may move that.
	strategy RetryStrategy
	end      time.Duration
	waits    bool
	// A call that does not wait for other holders waits for the server until retryEnd.
	retryEnd  time.Duration
	hasFailed bool
	isHolder  bool
	// resets counts the connections that broke. When the first one did, the pool had this many idle ones.
	resets, idle int
	client       *Client
}

// patience is for a call that begins now.
func (c *Client) patience(strategy RetryStrategy, wait time.Duration) *patience {
	began := now()
	retryEnd := began + cmp.Or(c.retryFor, retryTime)

	return &patience{strategy: strategy, end: began + wait, waits: wait > 0, retryEnd: retryEnd, client: c}
}

// ofHolder marks the call of somebody who has the lock.
func (p *patience) ofHolder() *patience {
	p.isHolder = true

	return p
}

// limit returns a context that ends with the cause errNoAnswer when a silent server has used up Config.RetryFor.
func (p *patience) limit(ctx context.Context) (context.Context, context.CancelFunc) {
	if p.client.retryFor <= 0 || p.strategy != nil {
		return ctx, func() {}
	}

	return context.WithTimeoutCause(ctx, p.left()+p.client.retryFor, errNoAnswer)
}

// answerTime is the time for one request. It stands in for limit under a strategy, whose end is not known in advance.
func (p *patience) answerTime() time.Duration {
	if p.client.retryFor <= 0 || p.strategy == nil {
		return answerTime
	}

	return min(answerTime, p.client.retryFor)
}

// leftAfter is the rule for outages. It returns for how long the caller still waits after a transient error.
func (p *patience) leftAfter(err error) time.Duration {
	if left := p.left(); p.waits {
		return left
	}

	isOutage := unreachable(err) && (!wasReset(err) || p.resets >= p.idle+mostResets)
	if isOutage && !p.isHolder && p.client.retryFor == 0 && p.client.link.failsFast() {
		return 0
	}

	return max(0, p.retryEnd-now())
}

// left returns how long to wait before the next look. Zero means that the time is over.
func (p *patience) left() time.Duration {
	moment := now()
	if p.strategy != nil && moment >= p.end {
		p.end = moment + min(p.strategy.NextBackoff(), Forever)
		if p.end <= moment {
			p.strategy = nil
		} else {
			p.waits = true
		}
	}
	return max(0, p.end-moment)
}

// pause waits before the next try after err, or says that there is none.
func (p *patience) pause(ctx context.Context, err error, tries int) bool {
	// The default time counts from the first error, since a burst may have used it up at the gate. A silent server has
	// had its time, unless a cluster may have a successor for it.
	mayRecover := p.client.link.cluster != nil || !timedOut(err)
	if p.client.retryFor == 0 && !p.hasFailed && mayRecover {
		p.retryEnd = now() + retryTime
	}
	p.hasFailed = true

	left := p.leftAfter(err)
	p.backOff(ctx, err, tries, left)

	return left > 0
}

// backOff does not pause for the pool's idle connections: a balancer may have dropped them all, and each takes a try.
func (p *patience) backOff(ctx context.Context, err error, tries int, limit time.Duration) {
	if wasReset(err) {
		if p.resets == 0 {
			p.idle = p.client.link.idleConnections()
		}

		p.resets++
		if p.resets <= p.idle {
			return
		}
	}

	backOff(ctx, max(0, tries-min(p.resets, p.idle)), limit)
}

// retry calls attempt until its error is not transient, or the time is over.
func (p *patience) retry(ctx context.Context, attempt func(context.Context) error) error {
	limited, cancel := p.limit(ctx)
	defer cancel()

	var previous error

	for tries := 0; ; tries++ {
		err := attempt(limited)

		switch {
		case !transient(err) || isOver(ctx):
			return err
		case isOver(limited):
			return cmp.Or(previous, errNoAnswer)
		case !p.pause(ctx, err, tries):
			return err
		case ctx.Err() != nil:
			return fmt.Errorf("%w: %w", err, ctx.Err())
		case isOver(limited):
			return err
		}

		previous = err
	}
}

// serverTimeout returns the argument of WAIT.
func (p *patience) serverTimeout() any {
	if p.strategy != nil {
		// A strategy does not say in advance when it gives up, so the server can't end this wait.
		return 0
	}

	return timeoutArgument{end: p.end}
}

// timeoutArgument is computed when go-redis writes it, since a request may spend a part of its time at the gate.
type timeoutArgument struct{ end time.Duration }

// String rounds the time up to milliseconds, since 0 is no limit for the server.
func (t timeoutArgument) String() string {
	left := t.end - now() + time.Millisecond - 1

	return strconv.FormatInt(max(1, left.Milliseconds()), 10)
}

// MarshalBinary is how go-redis writes an argument.
func (t timeoutArgument) MarshalBinary() ([]byte, error) {
	return []byte(t.String()), nil
}

// await returns the next value of a channel, unless the context or the patience ends first. The server ends a wait that
// has a timeout, and has the grace period to say so; then the error is errNoAnswer. When a strategy gives up, the error
// is ErrNotObtained.
func await[T any](ctx context.Context, p *patience, from <-chan T, grace time.Duration) (T, error) {
	var nothing T

	expired := errNoAnswer
	if p.strategy != nil {
		expired = ErrNotObtained
		grace = 0
	}

	timer := time.NewTimer(p.left() + grace)
	defer timer.Stop()

	for {
		select {
		case value := <-from:
			return value, nil
		case <-ctx.Done():
			return nothing, ctx.Err()
		case <-timer.C:
		}

		left := p.left()
		if left == 0 {
			return nothing, expired
		}
		timer.Reset(left + grace)
	}
}
