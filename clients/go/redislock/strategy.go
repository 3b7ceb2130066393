package redislock

import (
	"cmp"
	"context"
	"sync/atomic"
	"time"
)

// RetryStrategy says for how long a request waits. The request stays in the server's line during the pauses, and has
// the lock as soon as it is its turn. New programs use [Options.Wait].
type RetryStrategy interface {
	// NextBackoff returns how much longer to wait before it is called again. Zero ends the wait.
	NextBackoff() time.Duration
}

// pauses is a strategy that computes each pause from its number. The first number is 1.
type pauses struct {
	nth   func(number int64) time.Duration
	given atomic.Int64
}

func (p *pauses) NextBackoff() time.Duration { return p.nth(p.given.Add(1)) }

// NoRetry does not wait.
func NoRetry() RetryStrategy { return LinearBackoff(0) }

// LinearBackoff has pauses of one length, without end.
func LinearBackoff(pause time.Duration) RetryStrategy {
	return &pauses{nth: func(int64) time.Duration { return pause }}
}

// ExponentialBackoff has pauses of 4 ms, 8 ms, 16 ms and so on, within the two bounds. A bound of 0 is no bound.
func ExponentialBackoff(shortest, longest time.Duration) RetryStrategy {
	return &pauses{nth: func(number int64) time.Duration {
		return max(shortest, min(2*time.Millisecond<<min(number, 25), cmp.Or(longest, Forever)))
	}}
}

// LimitRetry ends a strategy after so many pauses. It counts over all requests, so make a new one for each request.
func LimitRetry(strategy RetryStrategy, count int) RetryStrategy {
	return &pauses{nth: func(number int64) time.Duration {
		if number > int64(count) {
			return 0
		}
		return strategy.NextBackoff()
	}}
}

// patience is the time for which one request may wait.
type patience struct {
	// The strategy, if there is one, may move the end.
	strategy RetryStrategy
	end      time.Duration
}

// left returns how long to wait before the next look. Zero means that the time is over.
func (p *patience) left() time.Duration {
	moment := now()
	if p.strategy != nil && moment >= p.end {
		p.end = moment + min(p.strategy.NextBackoff(), Forever)
		if p.end <= moment {
			p.strategy = nil
		}
	}
	return max(0, p.end-moment)
}

// pause waits before the next try after err, or says that there is none.
func (p *patience) pause(ctx context.Context, err error, tries int) bool {
	left := p.left()
	backOff(ctx, tries, left)
	// Even a request that does not wait gets a second try if the pool gave it a broken connection.
	return left > 0 || tries == 0 && !answered(err) && !timedOut(err)
}
