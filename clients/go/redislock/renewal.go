package redislock

import (
	"context"
	"time"

	"github.com/redis/go-redis/v9"
)

func (l *Lock) renew(ctx context.Context, ttl time.Duration) error {
	if err := l.Err(); err != nil {
		return err
	}
	asked := l.lease.beginRenewal(ttl)
	_, err := ask(ctx, l.sendRenewal, "LOCK.RENEW", l.Key(), l.Token(), ttl.Milliseconds())
	if saysNotHeld(err) {
		l.lease.lose(notHeld)
	} else if answered(err) {
		l.lease.finishRenewal(asked, err == nil)
	}
	return err
}

// sendRenewal uses the session if there is one. When its server no longer has the key, the program's client finds it.
func (l *Lock) sendRenewal(ctx context.Context, cmd *redis.Cmd) {
	if l.session != nil {
		if l.session.send(ctx, cmd); !answered(cmd.Err()) || !mayPass(cmd.Err()) {
			return
		}
		cmd.SetErr(nil)
	}
	l.claim.link.send(ctx, cmd)
}

// keepRenewing does not wait for a renewal before it sends the next one, since one connection may be silent.
func (l *Lock) keepRenewing(first time.Duration) {
	ctx, cancel := context.WithCancelCause(context.Background())
	l.lease.onEnd(cancel)
	ttl, next := l.claim.terms.TTL, time.NewTimer(first)
	for {
		select {
		case <-ctx.Done():
			return
		case <-next.C:
			next.Reset(ttl / 3)
			go func() {
				if l.renew(ctx, ttl) != nil {
					next.Reset(ttl / 10)
				}
			}()
		}
	}
}

// keepSession ends the lease with its session, and the session with a lost lease.
func (l *Lock) keepSession() {
	l.lease.onEnd(func(why error) {
		// The server must get a release before it sees the connection close. After a loss the holder has the rest of
		// the lease to stop its work.
		if why != errReleased {
			time.AfterFunc(l.claim.terms.TTL, l.session.end)
		}
	})
	l.session.keepAlive()
	l.lease.lose("its connection ended")
}
