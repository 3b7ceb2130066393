// Package redislock takes distributed locks in a Redis or Valkey server that has the redislock module.
//
// It works on go-redis 9, and has the API of github.com/bsm/redislock. Waiters stand in a line in the server, and each
// grant has a fencing token. [Client.With] runs work under a lock that is renewed.
package redislock

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/redis/go-redis/v9"
)

// RedisClient is a *redis.Client (also of Sentinel), a *redis.ClusterClient, or a struct that embeds one of them.
// The interface asks for less, so that a variable of the type redis.Cmdable fits, too.
type RedisClient interface {
	redis.Scripter
}

// Client takes locks. Many goroutines may use it at once. It is cheap to make, and you need not close it.
type Client struct {
	link link
	err  error
}

// New returns a Client that works through your go-redis client. If that is of a wrong kind, each request says so.
func New(client RedisClient) *Client {
	link, err := linkOf(client)
	return &Client{link, err}
}

// Obtain calls [Client.Obtain] on a new Client.
func Obtain(ctx context.Context, client RedisClient, key string, ttl time.Duration, opt *Options) (*Lock, error) {
	return New(client).Obtain(ctx, key, ttl, opt)
}

// Obtain takes the lock for ttl. With nil as options it does not wait, and does not renew the lease.
//
// After a refusal the error is [ErrNotObtained]. When ctx ends, Obtain returns at once, and errors.Is finds the
// context's error, too. A lock that was granted does not end with ctx.
func (c *Client) Obtain(ctx context.Context, key string, ttl time.Duration, opt *Options) (*Lock, error) {
	terms, err := termsOf(key, ttl, opt)
	if err := cmp.Or(c.err, err); err != nil {
		return nil, err
	}
	if _, limited := ctx.Deadline(); !limited && terms.RetryStrategy != nil {
		// Programs that were written for bsm/redislock rely on this end of an endless strategy.
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, terms.TTL)
		defer cancel()
	}
	return acquire(ctx, &claim{link: c.link, key: key, owner: newOwner(terms.Metadata), terms: terms})
}

// With takes the lock as [Client.Obtain] does, renews it while work runs, and releases it, also after a panic.
//
// The context of work ends when ctx ends or the lock is lost; context.Cause says why. With returns the error of work.
// If the lock was lost, errors.Is finds [ErrLockNotHeld], too: somebody else may have held the lock during the work.
func (c *Client) With(ctx context.Context, key string, opt *Options, work func(context.Context, *Lock) error) (err error) {
	if work == nil {
		return errors.New("redislock: the function for With is nil")
	}
	terms := *cmp.Or(opt, &Options{})
	terms.AutoRefresh = true
	lock, err := c.Obtain(ctx, key, cmp.Or(terms.TTL, defaultTTL), &terms)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer func() {
		cancel(nil)
		if failure := lock.release(ctx); failure != nil && failure != errReleased && !errors.Is(err, failure) {
			err = errors.Join(err, failure)
		}
	}()
	lock.lease.onEnd(cancel)
	return work(leaseContext{ctx, &lock.lease}, lock)
}

// TakeOver continues a lock that another process has obtained, and renews it for ttl. The token is [Lock.Token] of
// that lock. The other process must not refresh or release it any more. Of the options, AutoRefresh, MaxHold and
// Session count. The error is [ErrLockNotHeld] if the lease is over.
func (c *Client) TakeOver(ctx context.Context, key, token string, ttl time.Duration, opt *Options) (*Lock, error) {
	terms, err := termsOf(key, ttl, opt)
	if err := cmp.Or(c.err, err); err != nil {
		return nil, err
	}
	lock, err := confirm(ctx, &claim{link: c.link, key: key, owner: token, terms: terms})
	if saysNotHeld(err) {
		return nil, ErrLockNotHeld
	}
	return lock, err
}
