package redislock

import (
	"maps"
	"slices"
	"sync"
	"time"
)

// suspendCheckInterval is how late a listener can hear of a lease that has expired while the machine slept.
const suspendCheckInterval = time.Second

// suspendCheck serves all Clients, since a program may make one for each lock.
var suspendCheck suspendChecker

// suspendChecker corrects the alarms of leases. Go's timers stand still while the machine sleeps, but leases run on, so
// an alarm can be late. One timer serves all leases, because one for each would cost as much as half of their renewals.
type suspendChecker struct {
	// A lease calls add and remove under its own mutex. So never lock a lease while you hold this one.
	mutex sync.Mutex
	// leases is nil while no check is planned.
	leases map[*lease]struct{}
}

func (c *suspendChecker) add(l *lease) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if c.leases == nil {
		c.leases = map[*lease]struct{}{}
		time.AfterFunc(suspendCheckInterval, c.check)
	}
	c.leases[l] = struct{}{}
}

func (c *suspendChecker) remove(l *lease) {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	delete(c.leases, l)
}

func (c *suspendChecker) check() {
	leases := c.planNextCheck()
	nextCheck := now() + suspendCheckInterval

	for _, l := range leases {
		l.correctAlarm(nextCheck)
	}
}

// planNextCheck returns the leases. If there are none, the checks end.
func (c *suspendChecker) planNextCheck() []*lease {
	c.mutex.Lock()
	defer c.mutex.Unlock()

	if len(c.leases) == 0 {
		c.leases = nil
		return nil
	}

	time.AfterFunc(suspendCheckInterval, c.check)

	return slices.Collect(maps.Keys(c.leases))
}
