package redislock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"
)

const notHeld = "the server says that it is not held"

// Lock is a lock that was granted. Many goroutines may use it at once.
type Lock struct {
	claim    *claim
	fence    int64
	lease    lease
	session  *session
	lost     chan struct{}
	makeLost sync.Once
}

// confirm renews a lease to its full ttl, and ties it to a session if the terms say so.
func confirm(ctx context.Context, c *claim) (lock *Lock, err error) {
	var tied *session
	send, args := c.link.send, []any{"LOCK.RENEW", c.key, c.owner, c.terms.TTL.Milliseconds()}
	if c.terms.Session {
		home, err := c.link.home(ctx, c.key)
		if err != nil {
			return nil, err
		}
		tied = openSession(home)
		send, args = tied.send, append(args, "SESSION")
	}
	asked := now()
	fence, err := ask(ctx, send, args...)
	if err == nil {
		lock, err = newLock(c, fence, asked, tied)
	}
	if err != nil && tied != nil {
		tied.end()
	}
	return lock, err
}

// newLock counts the lease from before the request, since nobody knows when the server began it.
func newLock(c *claim, fence any, asked time.Duration, tied *session) (*Lock, error) {
	ttl, last := c.terms.TTL, asked+c.terms.MaxHold
	if now() >= asked+validity(ttl) {
		return nil, errTooLate
	}
	l := &Lock{claim: c, session: tied}
	l.lease = lease{key: c.key, ttl: ttl, until: min(last, asked+validity(ttl)), last: last}
	l.fence, _ = fence.(int64)
	if tied != nil {
		go l.keepSession()
	}
	if c.terms.AutoRefresh {
		go l.keepRenewing(asked + ttl/3 - now())
	}
	return l, nil
}

// Key returns the key of the lock.
func (l *Lock) Key() string { return l.claim.key }

// Keys returns the one key of the lock.
func (l *Lock) Keys() []string { return []string{l.claim.key} }

// Token returns the owner, as LOCK.INFO shows it and [Client.TakeOver] needs it. The fencing token is [Lock.Fence].
func (l *Lock) Token() string { return l.claim.owner }

// Metadata returns [Options.Metadata] of the request.
func (l *Lock) Metadata() string { return metadataOf(l.claim.owner) }

// Fence returns the fencing token. It is higher than that of every earlier grant.
func (l *Lock) Fence() int64 { return l.fence }

// Err returns nil while you may rely on the lock. After that it wraps [ErrLockNotHeld], and says why.
// It asks the clock, not the server.
func (l *Lock) Err() error {
	_, err := l.lease.left()
	return err
}

// Lost returns a channel that is closed when the lock is lost. A release does not close it.
func (l *Lock) Lost() <-chan struct{} {
	l.makeLost.Do(func() {
		l.lost = make(chan struct{})
		l.lease.onEnd(func(why error) {
			if why != errReleased {
				close(l.lost)
			}
		})
	})
	_ = l.Err() // The alarm is late after the process was stopped.
	return l.lost
}

// TTL asks the server whether the lock is held. It returns for how long you may rely on it, or 0.
func (l *Lock) TTL(ctx context.Context) (time.Duration, error) {
	if l == nil {
		return 0, ErrLockNotHeld
	}
	if _, err := ask(ctx, l.claim.link.send, "LOCK.FENCE", l.Key(), l.Token(), 0); saysNotHeld(err) {
		l.lease.lose(notHeld)
	} else if err != nil {
		return 0, err
	}
	left, _ := l.lease.left()
	return left, nil
}

// Refresh renews the lease: it ends ttl from now. The error is [ErrNotObtained] if the lock is lost.
// After an error that may pass it tries again, for as long as Wait or RetryStrategy of the options say.
func (l *Lock) Refresh(ctx context.Context, ttl time.Duration, opt *Options) error {
	if l == nil {
		return ErrNotObtained
	}
	if err := cmp.Or(checkTTL(ttl), ctx.Err()); err != nil {
		return err
	}
	if l.claim.terms.AutoRefresh && ttl != l.claim.terms.TTL {
		return fmt.Errorf("redislock: the lock is renewed in the background, so its ttl stays %v", l.claim.terms.TTL)
	}
	opt = cmp.Or(opt, &Options{})
	patience := patience{opt.RetryStrategy, now() + min(opt.Wait, Forever)}
	for tries := 0; ; tries++ {
		err := l.renew(ctx, min(ttl, Forever))
		if l.Err() != nil {
			return ErrNotObtained
		}
		if !mayPass(err) || ctx.Err() != nil || !patience.pause(ctx, err, tries) {
			return err
		}
	}
}

// Guarded runs a command only if the server finds the lock held at that moment. Otherwise its error wraps
// [ErrLockNotHeld]. The command is never sent twice: after an error of the connection, it may or may not have run.
// It needs Redis 7.0 or later, or Valkey. In a cluster its keys must be in the slot of the lock.
func (l *Lock) Guarded(ctx context.Context, args ...any) *redis.Cmd {
	cmd := redis.NewCmd(ctx, append([]any{"LOCK.GUARD", l.Key(), l.Token()}, args...)...)
	if cmd.SetErr(l.Err()); cmd.Err() == nil {
		l.claim.link.send(ctx, cmd)
	}
	if redis.HasErrorPrefix(cmd.Err(), "NOTHELD") {
		l.lease.lose(notHeld)
		cmd.SetErr(l.Err())
	}
	return cmd
}

// Release gives the lock back, also if ctx has ended. The error is [ErrLockNotHeld] if the lock was lost or released
// before. If the server is away, Release returns nil after 5 seconds at most, and goes on in the background.
func (l *Lock) Release(ctx context.Context) error {
	if l == nil {
		return ErrLockNotHeld
	}
	err := l.release(ctx)
	if errors.Is(err, ErrLockNotHeld) {
		return ErrLockNotHeld // Programs compare it with ==.
	}
	return err
}

func (l *Lock) release(ctx context.Context) error {
	ended := l.lease.end(errReleased)
	if ended == errReleased {
		return ended
	}
	err := l.claim.giveBack(context.WithoutCancel(ctx), l.lease.length())
	if l.session != nil {
		l.session.end()
	}
	if saysNotHeld(err) {
		err = l.lease.loss(notHeld)
	}
	return cmp.Or(ended, err)
}
