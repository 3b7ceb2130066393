package redislock

import "sync"

// turns keeps waiters in their order when they have to ask again, for example after a failover. Each waits until the
// one before it is queued again or has given up. Waiters for different keys don't wait for each other.
type turns struct {
	mutex sync.Mutex
	last  map[string]*turn
}

type turn struct {
	turns *turns
	key   string
	// ready is closed when all earlier turns have been passed.
	ready  chan struct{}
	passed chan struct{}
}

// next returns a turn behind all that exist for the key. It must be passed once.
func (t *turns) next(key string) *turn {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	next := &turn{turns: t, key: key, passed: make(chan struct{})}
	if last := t.last[key]; last != nil {
		next.ready = last.passed
	} else {
		next.ready = make(chan struct{})
		close(next.ready)
	}

	if t.last == nil {
		t.last = map[string]*turn{}
	}
	t.last[key] = next

	return next
}

func (t *turn) pass() {
	go func() {
		// A waiter that gives up early must not let those behind it overtake those before it.
		<-t.ready
		close(t.passed)

		t.turns.mutex.Lock()
		defer t.turns.mutex.Unlock()

		if t.turns.last[t.key] == t {
			delete(t.turns.last, t.key)
		}
	}()
}
