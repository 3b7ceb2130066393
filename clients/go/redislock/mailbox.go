package redislock

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"
)

// mailbox is where one server puts the outcomes of all our queued requests. One goroutine reads them on one private
// connection (reader.go), and hands each to its waiter.
type mailbox struct {
	// client is the Client that opened the mailbox. All Clients of its go-redis client use it.
	client *Client
	home   node

	// opened is closed when name is set, or the mailbox has ended without one.
	opened chan struct{}
	name   string

	// alive ends the reader.
	alive context.Context
	stop  context.CancelCauseFunc

	mutex   sync.Mutex
	tickets map[int64]*ticket
	lastID  int64
	// abandoned has the requests whose waiters have gone, until their outcome shows that they have left the queue.
	abandoned map[int64]*claim
	// usedAt is when the last outcome came, or the mailbox was made.
	usedAt time.Time
	// trouble is the error of the last read.
	trouble error
	ended   error
}

// ticket stands for one request whose outcome may come through the mailbox.
type ticket struct {
	id      int64
	claim   *claim
	arrival int64
	// outcome has room for the one value that it gets.
	outcome chan outcome
}

type outcome struct {
	// err is nil for a grant, ErrNotObtained for a refusal, or why there is neither.
	err   error
	fence int64
	// A grant's lease has timeLeft from when the server received the read, which was after readSentAt.
	timeLeft, readSentAt time.Duration
	// turn is set with a transient error.
	turn *turn
	// mayRemain is set if the server has not said that the request has left the queue.
	mayRemain bool
}

// openMailbox returns the mailbox of a server, and opens one if there is none.
func openMailbox(ctx context.Context, client *Client, home node) (*mailbox, error) {
	home.mutex.Lock()
	box := home.mailbox.Load()
	if box == nil {
		box = &mailbox{
			client:    client,
			home:      home,
			opened:    make(chan struct{}),
			tickets:   map[int64]*ticket{},
			abandoned: map[int64]*claim{},
			usedAt:    time.Now(),
		}
		box.alive, box.stop = context.WithCancelCause(context.Background())
		home.mailbox.Store(box)

		go box.run()
	}
	home.mutex.Unlock()

	select {
	case <-box.opened:
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	box.mutex.Lock()
	defer box.mutex.Unlock()

	return box, box.ended
}

func (m *mailbox) isOpen() bool {
	select {
	case <-m.opened:
		return m.alive.Err() == nil
	default:
		return false
	}
}

func (m *mailbox) expect(c *claim, arrival int64) (*ticket, error) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	if m.ended != nil {
		return nil, m.ended
	}

	m.lastID++
	expected := &ticket{id: m.lastID, claim: c, arrival: arrival, outcome: make(chan outcome, 1)}
	m.tickets[expected.id] = expected

	return expected, nil
}

// forget ignores the ticket's outcome from now on. It returns the turn of an outcome that came but was not taken.
func (m *mailbox) forget(t *ticket, mayBeQueued bool) *turn {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	if mayBeQueued && m.tickets[t.id] != nil {
		m.abandoned[t.id] = t.claim
	}
	delete(m.tickets, t.id)

	select {
	case untaken := <-t.outcome:
		return untaken.turn
	default:
		return nil
	}
}

func (m *mailbox) deliver(id int64, result outcome) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	m.usedAt = time.Now()

	// A position does not expire, so it can outlast all attempts to withdraw it.
	if gone := m.abandoned[id]; gone != nil && gone.isWithdrawn.Load() && result.err == nil {
		gone.client.tasks.releaseInBackground(func() { gone.withdraw(gone.background, nil) })
	}
	delete(m.abandoned, id)

	if expected := m.tickets[id]; expected != nil {
		m.handOver(expected, result)
	}
}

// handOver gives a ticket its outcome. The caller holds the mutex.
func (m *mailbox) handOver(t *ticket, result outcome) {
	if result.err != ErrNotObtained && transient(result.err) {
		result.turn = m.home.turns.add(t.claim.keys[0], t.arrival)
	}

	delete(m.tickets, t.id)
	t.outcome <- result
}

// releasableClaim returns the claim of an id that has had no outcome, unless the program may hold its lock.
func (m *mailbox) releasableClaim(id int64) *claim {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	if expected := m.tickets[id]; expected != nil {
		return expected.claim
	}

	// After a lost reply, the waiter may have learned of the same grant by asking again.
	if abandoned := m.abandoned[id]; abandoned != nil && abandoned.isWithdrawn.Load() {
		return abandoned
	}

	return nil
}

// anyClaim returns nil if nobody waits.
func (m *mailbox) anyClaim() *claim {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	for _, expected := range m.tickets {
		return expected.claim
	}

	return nil
}

func (m *mailbox) setTrouble(err error) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	m.trouble = err
}

func (m *mailbox) currentTrouble() error {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	return m.trouble
}

// wasNotFound follows a request that has reached a server which does not know this mailbox.
func (m *mailbox) wasNotFound() {
	if m.client.link.cluster == nil {
		m.end(errMoved)
		return
	}

	// One slot has moved. The waiters for other slots are right where they are.
	m.client.link.reloadSlots()
}

func (m *mailbox) closeIfIdleFor(limit time.Duration) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	if len(m.tickets) == 0 && time.Since(m.usedAt) >= limit {
		m.endLocked(errConnectionClosed)
	}
}

// end stops the reader, and gives all waiters the error. After a transient one they ask again, in their order.
func (m *mailbox) end(why error) {
	m.mutex.Lock()
	defer m.mutex.Unlock()

	m.endLocked(why)
}

func (m *mailbox) endLocked(why error) {
	if m.ended != nil {
		return
	}

	m.ended = why
	m.stop(why)
	m.home.mailbox.CompareAndSwap(m, nil)

	byArrival := func(first, second *ticket) int { return cmp.Compare(first.arrival, second.arrival) }
	for _, waiter := range slices.SortedFunc(maps.Values(m.tickets), byArrival) {
		m.handOver(waiter, outcome{err: why, mayRemain: true})
	}
}
