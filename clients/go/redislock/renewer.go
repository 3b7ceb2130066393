package redislock

// This file has the background renewals of a lock with AutoRefresh. A renewal passes these steps:
//
//  1. It waits in the schedule (schedule.go), where renewals that are due at nearly the same time share one timer.
//  2. If the gate of its server has room for all of them, each goes alone: as a single command, like a Refresh.
//  3. Otherwise they queue for a pipeline (renewal_queue.go, pipeline.go).
//  4. A pipeline can only confirm a lease. After any other reply, or after a second without one, the renewal goes
//     alone after all. So only single commands report a loss, reclaim a lease, or look for a new primary.

import (
	"context"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

// renewer renews one lock until its lease ends. It has no goroutine, whose stack would double a lock's memory.
type renewer struct {
	lock *Lock
	// booking is guarded by the mutex of the schedule.
	booking booking

	// The lease calls stop under its own mutex. So never use the lease while you hold this one.
	mutex   sync.Mutex
	stopped bool
	// singles is the context of the renewals that go alone. It is nil until one needs it.
	singles       context.Context
	cancelSingles context.CancelCauseFunc
}

func startRenewer(lock *Lock, first time.Duration) {
	r := &renewer{lock: lock}

	lock.lease.onEnd(r.stop)
	r.renewWithin(first)
}

func (r *renewer) ttl() time.Duration {
	return r.lock.claim.terms.TTL
}

// renewWithin plans the next renewal, unless an earlier one is planned.
func (r *renewer) renewWithin(pause time.Duration) {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	if !r.stopped {
		r.lock.claim.client.link.schedule.add(r, pause)
	}
}

func (r *renewer) retrySoon() {
	r.renewWithin(r.ttl() / 10)
}

// stop is final, so a renewal that fails after the release plans no other.
func (r *renewer) stop(why error) {
	r.mutex.Lock()
	r.stopped = true
	r.mutex.Unlock()

	r.lock.claim.client.link.schedule.remove(r)
	r.endSingles(why)
}

// renewAll starts the renewals that are due. Each server has its own queue, so a slow one delays no other.
func renewAll(due []*renewer) {
	homes := map[*nodeState]node{}
	byHome := map[*nodeState][]*renewer{}

	for _, r := range due {
		// The next renewal does not wait for this one, since one connection may be silent.
		r.renewWithin(r.ttl() / 3)

		claim := r.lock.claim
		home, err := claim.client.link.locate(claim.background, claim.serverKeys()[0])
		if err != nil {
			go r.renewAlone(false)
			continue
		}

		homes[home.nodeState] = home
		byHome[home.nodeState] = append(byHome[home.nodeState], r)
	}

	for state, renewers := range byHome {
		state.renewals.add(homes[state], renewers)
	}
}

// renewAlone sends a single command, with the values of the request's context.
func (r *renewer) renewAlone(isOverdue bool) {
	if r.lock.claim.isClientClosed() {
		r.stop(redis.ErrClosed)
		return
	}

	ctx, isRunning := r.contextOfSingles()
	if !isRunning {
		return
	}

	_, err := r.lock.renew(ctx, renewal{ttl: r.ttl(), onlyExtends: true, isOverdue: isOverdue})
	if err != nil && ctx.Err() == nil {
		r.retrySoon()
	}
}

func (r *renewer) contextOfSingles() (ctx context.Context, isRunning bool) {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	if r.singles == nil {
		r.singles, r.cancelSingles = context.WithCancelCause(r.lock.claim.background)
	}

	return r.singles, !r.stopped
}

// endSingles cancels the renewals that go alone, so that those which wait at the gate are never sent.
func (r *renewer) endSingles(why error) {
	r.mutex.Lock()
	defer r.mutex.Unlock()

	if r.singles != nil {
		r.cancelSingles(why)
		r.singles = nil
	}
}
