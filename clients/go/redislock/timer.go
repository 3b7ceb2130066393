package redislock

import (
	"sync"
	"time"
)

// timer runs an action in a new goroutine, as [time.AfterFunc] does, but its stop is final.
type timer struct {
	mutex sync.Mutex
	// action is nil after stop. The runtime may keep a stopped timer until it would have been due, and the action would
	// keep its lock in memory.
	action func()
	clock  *time.Timer
}

// set replaces the time at which the action runs next.
func (t *timer) set(after time.Duration) {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	switch {
	case t.action == nil:
	case t.clock == nil:
		t.clock = time.AfterFunc(after, t.fire)
	default:
		t.clock.Reset(after)
	}
}

// stop does not wait for an action that has begun.
func (t *timer) stop() {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	t.action = nil
	if t.clock != nil {
		t.clock.Stop()
	}
}

func (t *timer) fire() {
	t.mutex.Lock()
	action := t.action
	t.mutex.Unlock()

	if action != nil {
		action()
	}
}
