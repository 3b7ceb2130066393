package redislock

import (
	"context"
	"sync/atomic"
	"time"
)

// claim is all that one owner may have at one key: a place in the line, a lease, or a request on its way.
type claim struct {
	link       link
	key, owner string
	terms      Options
	// mayComeLate is set when a request for the lock got no answer. It could take the lock after the release.
	mayComeLate atomic.Bool
}

func (c *claim) releaseOnce(ctx context.Context) error {
	_, err := ask(ctx, c.link.send, "LOCK.RELEASE", c.key, c.owner, "ALL")
	return err
}

// giveBack ends the lease and the wait. It returns after answerTime at the latest, and goes on for as long as the lease
// may run. The error is the server's reply, or says that the program has closed its client.
func (c *claim) giveBack(ctx context.Context, ttl time.Duration) error {
	began := time.Now()
	err := c.releaseOnce(ctx)
	if !mayPass(err) {
		c.repeatRelease(ctx, time.Second)
		return err
	}
	outcome := make(chan error, 1)
	go func() {
		outcome <- c.insist(ctx, err, began.Add(ttl))
		c.repeatRelease(ctx, time.Second)
	}()
	select {
	case err := <-outcome:
		return err
	case <-time.After(answerTime - time.Since(began)):
		return nil
	}
}

// insist sends a release again that has failed with err.
func (c *claim) insist(ctx context.Context, err error, end time.Time) error {
	mayHaveRun := false
	for tries := 0; mayPass(err); tries++ {
		if time.Now().After(end) {
			return nil
		}
		mayHaveRun = mayHaveRun || !answered(err)
		backOff(ctx, tries, Forever)
		err = c.releaseOnce(ctx)
	}
	if mayHaveRun && saysNotHeld(err) {
		return nil
	}
	return err
}

// repeatRelease frees what a late request takes for nobody, as long as that is quicker than the end of its lease.
func (c *claim) repeatRelease(ctx context.Context, pause time.Duration) {
	if c.mayComeLate.Load() && pause < c.terms.TTL {
		time.AfterFunc(pause, func() {
			c.repeatRelease(ctx, 2*pause)
			_ = c.releaseOnce(ctx)
		})
	}
}
