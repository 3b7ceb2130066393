package redislock

import (
	"cmp"
	"slices"
	"sync"
	"sync/atomic"
)

// arrivals numbers the requests in the order in which they first used a mailbox.
var arrivals atomic.Int64

// turns keeps waiters in their order when they have to ask again, for example after a failover. Each waits until those
// that arrived before it are queued again or have given up. Waiters for different keys don't wait for each other.
type turns struct {
	mutex sync.Mutex
	// byKey is sorted by arrival, so a waiter that is interrupted twice stays ahead of those that are not queued yet.
	byKey map[string][]*turn
}

type turn struct {
	turns   *turns
	key     string
	arrival int64
	// isFirst is set while the waiter waits for earlier turns, and is closed when there is none.
	isFirst chan struct{}
}

// add returns a turn, which must be passed once.
func (t *turns) add(key string, arrival int64) *turn {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	if t.byKey == nil {
		t.byKey = map[string][]*turn{}
	}

	added := &turn{turns: t, key: key, arrival: arrival}
	index, _ := slices.BinarySearchFunc(t.byKey[key], arrival+1, compareArrival)
	t.byKey[key] = slices.Insert(t.byKey[key], index, added)

	return added
}

func compareArrival(t *turn, arrival int64) int {
	return cmp.Compare(t.arrival, arrival)
}

// ready returns a channel that is closed when all earlier turns have been passed.
func (t *turn) ready() <-chan struct{} {
	t.turns.mutex.Lock()
	defer t.turns.mutex.Unlock()

	isFirst := make(chan struct{})
	t.isFirst = isFirst
	t.turns.byKey[t.key][0].wake()

	return isFirst
}

func (t *turn) pass() {
	t.turns.mutex.Lock()
	defer t.turns.mutex.Unlock()

	queue := t.turns.byKey[t.key]
	if index := slices.Index(queue, t); index == 0 {
		queue = queue[1:]
	} else {
		queue = slices.Delete(queue, index, index+1)
	}

	if len(queue) == 0 {
		delete(t.turns.byKey, t.key)
		return
	}

	t.turns.byKey[t.key] = queue
	queue[0].wake()
}

// wake is for the first turn of a key. The caller holds the mutex.
func (t *turn) wake() {
	if t.isFirst != nil {
		close(t.isFirst)
		t.isFirst = nil
	}
}
