package redislock

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"time"
)

// EventKind says what has happened to a lock. Its values are fit to be labels of a metric.
type EventKind string

// A request ends as granted, refused or failed. It has no event if its caller cancels it before any refusal.
// A grant ends as released, expired or lost.
const (
	EventGranted EventKind = "granted"
	// EventRefused means that somebody else has the lock.
	EventRefused EventKind = "refused"
	// EventFailed means that an error ended the request.
	EventFailed   EventKind = "failed"
	EventReleased EventKind = "released"
	// EventExpired means that a lease without [Options.AutoRefresh] reached its end.
	EventExpired EventKind = "expired"
	// EventLost means that a lock ended before its release, for another reason than that of [EventExpired].
	EventLost EventKind = "lost"
)

// Event describes the end of a request or of a grant. [Config.OnEvent] receives it.
type Event struct {
	Kind EventKind
	// Keys has one element, unless the request came from [Client.ObtainMulti].
	Keys []string
	// Waited is how long the request took, for [EventGranted], [EventRefused] and [EventFailed].
	Waited time.Duration
	// Held is the time since the grant, for [EventReleased], [EventExpired] and [EventLost].
	Held time.Duration
	// Err says why, for [EventFailed], [EventExpired] and [EventLost].
	Err error
}

const (
	longestBacklog = 1 << 16
	// repeatTime is the shortest time between two equal warnings about a server, which all its waiters notice at once.
	repeatTime = time.Second
	// flushTime is how long Close waits for a logger or a hook.
	flushTime = time.Second
)

// reporter passes warnings and events on to the program.
type reporter struct {
	log     *log
	onEvent func(Event)
	events  *backlog
}

// log is a logger, and what is on its way to it.
type log struct {
	// logger is nil for the default logger, which the program may replace at any time.
	logger  *slog.Logger
	backlog backlog

	mutex    sync.Mutex
	warnedAt map[string]time.Time
}

// defaultLog is shared, because many programs make a Client for each lock.
var defaultLog log

func newReporter(config Config) reporter {
	r := reporter{log: &defaultLog, onEvent: config.OnEvent}

	if config.Logger != nil {
		r.log = &log{logger: config.Logger}
	}
	if config.OnEvent != nil {
		r.events = &backlog{}
	}

	return r
}

func (r *reporter) event(event Event) {
	if r.onEvent != nil {
		r.enqueue(event)
	}
}

// notGranted reports a request that has ended with err.
func (r *reporter) notGranted(keys []string, waited time.Duration, err error) {
	switch {
	case errors.Is(err, ErrNotObtained), errors.Is(err, ErrLockNotHeld):
		r.event(Event{Kind: EventRefused, Keys: keys, Waited: waited})
	case !errors.Is(err, context.Canceled) && !errors.Is(err, ErrClosed):
		r.event(Event{Kind: EventFailed, Keys: keys, Waited: waited, Err: err})
	}
}

// enqueue is apart from event, so that a Client without a hook allocates nothing.
func (r *reporter) enqueue(event Event) {
	event.Keys = slices.Clone(event.Keys)
	r.events.add(func() { r.onEvent(event) })
}

func (r *reporter) warn(message string, attributes ...any) {
	logger := cmp.Or(r.log.logger, slog.Default())
	r.log.backlog.add(func() { logger.Warn("redislock: "+message, attributes...) })
}

// warnSparingly drops the warning if the same message was logged a moment ago.
func (r *reporter) warnSparingly(message string, attributes ...any) {
	r.log.mutex.Lock()
	defer r.log.mutex.Unlock()

	if time.Since(r.log.warnedAt[message]) < repeatTime {
		return
	}

	if r.log.warnedAt == nil {
		r.log.warnedAt = map[string]time.Time{}
	}
	r.log.warnedAt[message] = time.Now()

	r.warn(message, attributes...)
}

func (r *reporter) flush() {
	r.log.backlog.flush()

	if r.events != nil {
		r.events.flush()
	}
}

// backlog runs the program's callbacks in order, in a goroutine that exists only while there are some.
type backlog struct {
	mutex     sync.Mutex
	callbacks []func()
	// drained is closed when the goroutine ends. It is nil while there is none.
	drained chan struct{}
}

func (b *backlog) add(callback func()) {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	if len(b.callbacks) < longestBacklog {
		b.callbacks = append(b.callbacks, callback)
	}

	if b.drained == nil {
		b.drained = make(chan struct{})
		go b.drain()
	}
}

func (b *backlog) drain() {
	for callback := b.next(); callback != nil; callback = b.next() {
		func() {
			// A panic in this goroutine would end the program, which has no way to recover from it.
			defer func() { _ = recover() }()
			callback()
		}()
	}
}

func (b *backlog) next() func() {
	b.mutex.Lock()
	defer b.mutex.Unlock()

	if len(b.callbacks) == 0 {
		close(b.drained)
		b.drained = nil
		b.callbacks = nil

		return nil
	}

	callback := b.callbacks[0]
	b.callbacks = b.callbacks[1:]

	return callback
}

func (b *backlog) flush() {
	b.mutex.Lock()
	drained := b.drained
	b.mutex.Unlock()

	if drained == nil {
		return
	}

	select {
	case <-drained:
	case <-time.After(flushTime):
	}
}
