package redislock

import (
	"context"
	"fmt"
	"strings"
	"time"
)

const (
	// readWait is how long one read blocks in the server.
	readWait = 2 * time.Second
	// readTime is when a read counts as unanswered. It leaves time to reconnect before the mailbox expires.
	readTime = 2 * readWait
	// mailboxLife is how long the server keeps a mailbox at most, counted from the last reply that we got.
	mailboxLife = readWait + 5*time.Second
	// denialTime is for how long bursts do without a mailbox after the server has denied one.
	denialTime = time.Minute
)

// reader is the goroutine of a mailbox. Its reads also tell the server that this process is alive.
type reader struct {
	*mailbox
	connection *connection
	// cursor acknowledges the outcomes that were delivered.
	cursor int64
}

// batch is the reply to LOCK.NEXT.
type batch struct {
	name     string
	cursor   int64
	outcomes []any
	sentAt   time.Duration
}

func (m *mailbox) run() {
	r := &reader{mailbox: m, connection: connect(m.alive, m.home, nil)}

	first, err := r.next(answerTime, "NEW", 0)
	if err != nil {
		m.end(r.judge(err))
		close(m.opened)

		return
	}

	m.name = first.name
	m.home.mailboxDeniedUntil.Store(0)
	close(m.opened)

	go watchForClose(m.alive, m.home, m.stop)
	go m.watchForChanges()

	err = r.readAll()
	if err == errClientClosed {
		r.leaveQueues()
	}

	m.end(r.judge(err))
}

// readAll delivers outcomes until the mailbox ends, and returns why it has.
func (r *reader) readAll() error {
	heardAt := time.Now()

	for failures := 0; r.alive.Err() == nil; {
		read, err := r.next(readTime, r.name, r.cursor, "WAIT", readWait.Milliseconds())
		if r.alive.Err() != nil {
			break
		}
		r.setTrouble(err)

		if err == nil {
			if r.home.isClosed(r.alive) {
				// A waiter could not release what it was granted.
				return errClientClosed
			}

			r.deliverAll(read)
			heardAt = time.Now()
			failures = 0

			continue
		}

		r.client.link.reloadSlots()
		if !mailboxSurvives(err) || time.Since(heardAt) > mailboxLife {
			return err
		}

		// The waiters keep their positions if a new connection reads on in time.
		r.client.reporter.warnSparingly("the connection for waiting failed, and is opened again", "error", err)
		r.connection.close(err)
		backOff(r.alive, failures, readWait/4)
		r.connection = connect(r.alive, r.home, nil)
		failures++
	}

	return context.Cause(r.alive)
}

func mailboxSurvives(err error) bool {
	switch codeOf(err) {
	case "NOMAILBOX", "UNBLOCKED", "READONLY":
		return false
	}

	return transient(err)
}

// next sends LOCK.NEXT.
func (r *reader) next(limit time.Duration, args ...any) (batch, error) {
	defer r.connection.closeAfter(limit).Stop()

	result := r.connection.ask(append([]any{"LOCK.NEXT"}, args...)...)
	if result.err != nil {
		return batch{}, explained(result.err)
	}

	fields, _ := result.value.([]any)
	read := batch{
		name:     element[string](fields, 0),
		cursor:   element[int64](fields, 1),
		outcomes: element[[]any](fields, 2),
		sentAt:   result.sentAt,
	}
	if read.name == "" {
		return batch{}, unexpected(result.value)
	}

	return read, nil
}

func (r *reader) deliverAll(read batch) {
	for _, entry := range read.outcomes {
		r.deliver(parseOutcome(entry, read.sentAt))
	}

	r.cursor = read.cursor
}

func parseOutcome(entry any, readSentAt time.Duration) (id int64, result outcome) {
	fields, _ := entry.([]any)
	id = element[int64](fields, 0)

	switch element[string](fields, 1) {
	case "granted":
		timeLeft := time.Duration(element[int64](fields, 4)) * time.Millisecond

		if fence := element[int64](fields, 2); fence > 0 {
			return id, outcome{fence: fence, timeLeft: timeLeft, readSentAt: readSentAt}
		}
	case "refused":
		return id, outcome{err: ErrNotObtained}
	case "error":
		err := serverError(element[string](fields, 2))

		switch {
		case codeOf(err) == "HELD":
			// An earlier request was granted. With no time left, the waiter renews the lease.
			return id, outcome{}
		case strings.HasPrefix(string(err), "TRYAGAIN the lease ended"):
			return id, outcome{err: errTooLate}
		}

		// After REPLACED, a late request of the same owner has the position.
		return id, outcome{err: explained(err), mayRemain: codeOf(err) == "REPLACED"}
	}

	return id, outcome{err: unexpected(entry), mayRemain: true}
}

// judge returns the error with which the mailbox ends, and notes a missing permission.
func (r *reader) judge(err error) error {
	if codeOf(err) != "NOPERM" {
		return err
	}

	r.home.mailboxDeniedUntil.Store(int64(now() + denialTime))

	return fmt.Errorf("%w: a wait for a lock needs the command LOCK.NEXT, so give the ACL user +lock.next", err)
}

// leaveQueues does what the waiters can't do through a closed client: it ends their requests, and releases grants.
func (r *reader) leaveQueues() {
	r.connection.close(errClientClosed)
	r.connection = connect(context.Background(), r.home, nil)
	defer r.connection.close(errClientClosed)
	defer r.connection.closeAfter(answerTime).Stop()

	last, err := r.next(answerTime, r.name, r.cursor, "CLOSE")
	if err != nil {
		// The server does the same by itself, a few seconds later.
		return
	}

	for _, entry := range last.outcomes {
		id, result := parseOutcome(entry, last.sentAt)

		if granted := r.releasableClaim(id); granted != nil && result.err == nil {
			r.connection.ask(granted.releaseCommand(granted.serverKeys())...)
		}
	}
}

// watchForChanges ends a mailbox that nobody needs, or whose node has lost its slots without telling us.
func (m *mailbox) watchForChanges() {
	every(m.alive, watchTime, func() {
		m.closeIfIdleFor(idleTime)

		if waiter := m.anyClaim(); waiter != nil && waiter.hasLeft(m.alive, m.home) {
			m.end(errMoved)
		}
	})
}
