package redislock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/redis/go-redis/v9"
)

const (
	// unheardTTL is the lease of a grant that its waiter may never hear of. Who hears of it renews it.
	unheardTTL = 2 * time.Second
	// silenceTime is when a waiter asks again on another connection, since its own may be dead. It keeps its place.
	silenceTime = time.Minute
	// A pause of the process makes one grant late. So many mean that a round trip takes longer than the lease.
	lateGrants = 5
)

// acquisition asks for a lock until it is granted or given up.
type acquisition struct {
	*claim
	patience patience
	// unanswered is the last request for the lock, unless the server has answered it.
	unanswered *call
	// hangUp closes the connection of the last wait, unless the server has answered it.
	hangUp     func()
	wasGranted bool
	// trouble is why the last try failed, unless the server has given a plain answer since.
	trouble error
}

func acquire(ctx context.Context, c *claim) (*Lock, error) {
	a := &acquisition{claim: c, patience: patience{c.terms.RetryStrategy, now() + c.terms.Wait}, hangUp: func() {}}
	lock, err := a.run(ctx)
	if err != nil && (a.unanswered != nil || a.wasGranted || a.mayComeLate.Load()) {
		go a.withdraw(context.WithoutCancel(ctx))
	}
	return lock, err
}

func (a *acquisition) run(ctx context.Context) (*Lock, error) {
	for tries, late := 0, 0; ctx.Err() == nil; tries++ {
		lock, err := a.try(ctx)
		if err == ErrNotObtained || !mayPass(err) {
			return lock, err
		}
		if ctx.Err() != nil {
			break
		}
		if err == errTooLate {
			if late++; late == lateGrants {
				return nil, fmt.Errorf("%w: the ttl is too short for this connection", err)
			}
		}
		a.trouble = err
		if !a.patience.pause(ctx, err, tries) {
			return nil, a.failure()
		}
	}
	return nil, fmt.Errorf("%w: %w", a.failure(), ctx.Err())
}

// failure is no ErrNotObtained if the server is out of reach. Programs would think that somebody else does the work.
func (a *acquisition) failure() error {
	switch {
	case a.trouble == nil:
		return ErrNotObtained
	case answered(a.trouble):
		return fmt.Errorf("%w: %w", ErrNotObtained, a.trouble)
	}
	return a.trouble
}

// try asks on the program's client first, and after a refusal it waits in the line.
func (a *acquisition) try(ctx context.Context) (*Lock, error) {
	asked, ttl := now(), a.terms.TTL
	if a.terms.Session {
		ttl = unheardTTL
	}
	a.request(ctx, a.link.send, ttl)
	reply, err := a.reply(ctx, answerTime)
	if grant, ok := reply.([]any); ok && len(grant) == 2 && !a.terms.Session {
		return newLock(a.claim, grant[1], asked, nil)
	}
	if err == ErrNotObtained && a.patience.left() > 0 {
		a.trouble = nil
		err = a.wait(ctx)
	}
	if err != nil {
		return nil, err
	}
	lock, err := confirm(ctx, a.claim)
	if errors.Is(err, redis.Nil) {
		return nil, errTooLate
	}
	if a.terms.Session && !answered(err) {
		a.changeOwner(ctx)
	}
	return lock, err
}

// changeOwner follows a tie without an answer. If that came late, it would end the next lease with its connection.
func (a *acquisition) changeOwner(ctx context.Context) {
	old := a.claim
	a.claim = &claim{link: a.link, key: a.key, owner: newOwner(a.terms.Metadata), terms: a.terms}
	// The new owner is refused until the old one has released the lock, or its short lease is over.
	taken, free := context.WithTimeout(ctx, unheardTTL)
	go func() {
		defer free()
		_ = old.giveBack(context.WithoutCancel(ctx), old.terms.TTL)
	}()
	<-taken.Done()
}

func (a *acquisition) request(ctx context.Context, send sender, ttl time.Duration, more ...any) {
	args := []any{"LOCK.REENTER", a.key, a.owner, min(ttl, a.terms.TTL).Milliseconds(), "HOLD", 1}
	if a.terms.Limit > 0 {
		args = append(args, "SHARED", "LIMIT", a.terms.Limit)
	} else if a.terms.Shared {
		args = append(args, "SHARED")
	}
	if a.unanswered != nil {
		a.mayComeLate.Store(true)
		// A silent wait keeps the place in the line until the next wait has taken it.
		time.AfterFunc(silenceTime, a.hangUp)
	}
	a.unanswered = start(ctx, send, append(args, more...)...)
}

func (a *acquisition) reply(ctx context.Context, limit time.Duration) (any, error) {
	reply, err := a.unanswered.result(ctx, limit)
	if answered(err) {
		a.unanswered, a.wasGranted = nil, a.wasGranted || err == nil
	}
	if errors.Is(err, redis.Nil) {
		return nil, ErrNotObtained
	}
	return reply, err
}

// wait returns nil when the lock is granted.
func (a *acquisition) wait(ctx context.Context) error {
	home, err := a.link.home(ctx, a.key)
	if err != nil {
		return err
	}
	send := func(ctx context.Context, cmd *redis.Cmd) { idle.send(ctx, home, cmd) }
	connected, hangUp := context.WithCancel(context.WithoutCancel(ctx))
	a.hangUp = hangUp
	if left := a.patience.left(); a.patience.strategy == nil {
		// The time is rounded up, since 0 is no limit for the server.
		a.request(connected, send, unheardTTL, "WAIT", max(1, (left+time.Millisecond-1).Milliseconds()))
		if left > silenceTime {
			left = silenceTime - answerTime
		}
		_, err = a.reply(ctx, left+answerTime)
		return err
	}
	// A strategy does not say in advance when it gives up, so the server can't end this wait.
	a.request(connected, send, unheardTTL, "WAIT", 0)
	for silence := now() + silenceTime; a.patience.left() > 0; {
		if _, err = a.reply(ctx, min(a.patience.end, silence)-now()); err != errNoAnswer || now() >= silence {
			return err
		}
	}
	return ErrNotObtained
}

// withdraw leaves no place in the line behind, and no grant that nobody has heard of.
func (a *acquisition) withdraw(ctx context.Context) {
	if a.unanswered != nil {
		// This release ends the wait, unless it overtakes the request.
		_ = a.releaseOnce(ctx)
		if _, err := a.unanswered.result(ctx, answerTime); !answered(err) {
			a.mayComeLate.Store(true)
		}
		a.hangUp()
	}
	_ = a.giveBack(ctx, a.terms.TTL)
}
