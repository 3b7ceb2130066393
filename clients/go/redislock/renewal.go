package redislock

import (
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

// renewOnce renews a lease that has no Lock yet to its full ttl.
func (c *claim) renewOnce(ctx context.Context) (grant, error) {
	renewal := c.newRenewal(c.terms.TTL)
	result := c.sendRenewal(ctx, renewal)

	fence, err := result.number()
	if err != nil {
		return grant{}, err
	}
	c.learnServerKeys(renewal.cmd)

	return grant{fence: fence, hasFullTTL: true, began: result.sentAt}, nil
}

func (c *claim) renewToLock(ctx context.Context) (*Lock, error) {
	granted, err := c.renewOnce(ctx)
	if err != nil {
		return nil, err
	}

	return newLock(c, granted, nil)
}

func (c *claim) takeOver(ctx context.Context) (*Lock, error) {
	if !c.terms.Session {
		return c.renewToLock(ctx)
	}

	// The session needs the key as the hooks of the program's client leave it.
	if _, err := c.renewOnce(ctx); err != nil {
		return nil, err
	}

	return c.bindToSession(ctx)
}

// bindToSession renews a lease to its full ttl on the session's connection. Later renewals leave it bound.
func (c *claim) bindToSession(ctx context.Context) (lock *Lock, err error) {
	home, err := c.client.link.home(ctx, c.serverKeys()[0])
	if err != nil {
		return nil, err
	}

	session := joinSession(home)
	defer func() {
		if err != nil {
			session.leave(nil)
		}
	}()

	result := session.ask(ctx, append(c.renewCommand(c.serverKeys(), c.terms.TTL.Milliseconds()), "SESSION")...)
	fence, err := result.number()

	switch {
	case err == nil:
		return newLock(c, grant{fence: fence, hasFullTTL: true, began: result.sentAt}, session)
	case errors.Is(err, redis.Nil):
		// The lease may be at a new primary, while the session is still at the old one.
		session.connection.closeIfMoved(0)
	case transient(err):
		c.client.link.reloadSlots()
	}

	return nil, explained(err)
}

// renew asks for a lease that ends ttl from now. isSure is false if we can't rely on all of that time, because a
// renewal with a shorter ttl may still reach the server.
func (l *Lock) renew(ctx context.Context, ttl time.Duration) (isSure bool, err error) {
	if err := l.Err(); err != nil {
		return false, err
	}

	asked := l.lease.beginRenewal(ttl)
	renewal := l.claim.newRenewal(ttl)
	sureTTL := make(chan time.Duration, 1)

	// The lease learns of the reply even if it comes after ctx has ended.
	renewal.onReturn = func(result reply) {
		_, err := result.number()

		switch {
		case saysNotHeld(err):
			l.lease.lose(notHeld)
		case !answered(err) && !renewal.ttl.abandon():
			l.lease.doubtRenewal(ttl)
		default:
			sureTTL <- l.lease.finishRenewal(asked, err == nil)
		}
	}

	if _, err := l.claim.sendRenewal(ctx, renewal).number(); err != nil {
		renewal.ttl.abandon()

		if l.Err() == nil {
			l.claim.client.reporter.warnSparingly("a renewal failed", "keys", l.claim.keys, "error", err)
		}

		return false, err
	}

	return <-sureTTL >= ttl, nil
}

// renewUntil keeps the promise of a Refresh while a renewal with a shorter ttl may still reach the server. That one
// would end the lease early, unless another renewal follows in time. It stops when the program calls Refresh again.
func (l *Lock) renewUntil(end time.Duration, refresh int64) {
	left, err := l.lease.left()
	if err != nil {
		return
	}

	time.AfterFunc(left/3, func() {
		ttl := end - now()
		if l.refreshes.Load() != refresh || ttl < shortestTTL {
			return
		}

		if isSure, _ := l.renew(context.Background(), ttl); !isSure {
			l.renewUntil(end, refresh)
		}
	})
}

// keepRenewing does not wait for a renewal before it sends the next one, since one connection may be silent.
func (l *Lock) keepRenewing(first time.Duration) {
	ctx, cancel := context.WithCancelCause(context.Background())
	l.lease.onEnd(cancel)

	ttl := l.claim.terms.TTL
	next := time.NewTimer(first)

	for {
		select {
		case <-ctx.Done():
			return
		case <-next.C:
			next.Reset(ttl / 3)

			go func() {
				if _, err := l.renew(ctx, ttl); err != nil {
					next.Reset(ttl / 10)
				}
			}()
		}
	}
}
