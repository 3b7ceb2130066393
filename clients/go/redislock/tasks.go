package redislock

import (
	"context"
	"fmt"
	"sync"
	"time"
)

// tasks is the unfinished work of one Client, which Close waits for.
type tasks struct {
	mutex sync.Mutex
	// Close interrupts requests, but not releases.
	requests map[context.Context]context.CancelCauseFunc
	releases int
	closed   bool
	// progress is closed when the next task ends. It exists only while Close waits.
	progress chan struct{}
}

// beginRequest returns a context that Close ends with the cause ErrClosed. Give it to endRequest.
func (t *tasks) beginRequest(ctx context.Context) context.Context {
	ctx, cancel := context.WithCancelCause(ctx)

	t.mutex.Lock()
	defer t.mutex.Unlock()

	if t.closed {
		cancel(ErrClosed)
	}

	if t.requests == nil {
		t.requests = map[context.Context]context.CancelCauseFunc{}
	}
	t.requests[ctx] = cancel

	return ctx
}

func (t *tasks) endRequest(ctx context.Context) {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	t.requests[ctx](nil)
	delete(t.requests, ctx)
	t.tellProgress()
}

func (t *tasks) beginRelease() {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	t.releases++
}

func (t *tasks) endRelease() {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	t.releases--
	t.tellProgress()
}

// tellProgress wakes Close. The caller holds the mutex.
func (t *tasks) tellProgress() {
	if t.progress != nil {
		close(t.progress)
		t.progress = nil
	}
}

// releaseInBackground runs release in a goroutine that Close waits for.
func (t *tasks) releaseInBackground(release func()) {
	t.beginRelease()

	go func() {
		defer t.endRelease()
		release()
	}()
}

func (t *tasks) close() error {
	t.cancelRequests()

	for {
		count, progress := t.remaining()
		if count == 0 {
			return nil
		}

		select {
		case <-progress:
		case <-time.After(answerTime):
			return fmt.Errorf("%w: %d releases are unfinished", errNoAnswer, count)
		}
	}
}

func (t *tasks) cancelRequests() {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	t.closed = true
	for _, cancel := range t.requests {
		cancel(ErrClosed)
	}
}

func (t *tasks) remaining() (count int, progress <-chan struct{}) {
	t.mutex.Lock()
	defer t.mutex.Unlock()

	if t.progress == nil {
		t.progress = make(chan struct{})
	}

	return len(t.requests) + t.releases, t.progress
}
