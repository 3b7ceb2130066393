package redislock

import (
	"cmp"
	"context"
	"fmt"
	"strconv"
	"sync/atomic"
	"time"
)

// RetryStrategy says for how long a request waits. The request stays in the server's queue during the pauses, and has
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

// retryTime is for how long a call is repeated after transient errors, even if it does not wait for a lock.
const retryTime = 5 * time.Second

// patience is the time for which one call may wait.
type patience struct {
	// The wait for other holders lasts until end. The strategy, if there is one, may move that.
	strategy RetryStrategy
	end      time.Duration
	// The wait for the server lasts at least until retryEnd.
	retryEnd  time.Duration
	hasFailed bool
	isCluster bool
}

// patience is for a call that begins now.
func (l *link) patience(strategy RetryStrategy, wait time.Duration) *patience {
	began := now()

	return &patience{strategy: strategy, end: began + wait, retryEnd: began + retryTime, isCluster: l.cluster != nil}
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
	// The time for retries counts from the first error, since a burst may have used it up at the gate. A silent server has
	// had its time, unless a cluster may have a successor for it.
	if p.end < p.retryEnd && !p.hasFailed && (p.isCluster || !timedOut(err)) {
		p.retryEnd = now() + retryTime
	}
	p.hasFailed = true

	left := max(p.left(), p.retryEnd-now())
	backOff(ctx, tries, left)

	return left > 0
}

// retry calls attempt until its error is not transient, or the time is over.
func (p *patience) retry(ctx context.Context, attempt func() error) error {
	for tries := 0; ; tries++ {
		err := attempt()
		if !transient(err) || ctx.Err() != nil || !p.pause(ctx, err, tries) {
			return err
		}

		if ctx.Err() != nil {
			return fmt.Errorf("%w: %w", err, ctx.Err())
		}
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
