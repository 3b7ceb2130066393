package redislock

// This file divides the renewals that are due at one server into pipelines.
//
// One renewal for each slot of the gate and round trip is too little for thousands of leases on a slow server. There,
// a long pipeline takes no more time than a short one. But with the module's setting replicas, each renewal of a
// pipeline waits for its own round trip to the replicas. The queue need not know which case it has. It measures the
// time for each renewal of the last pipeline, and keeps two rules:
//
//   - Renewals that would take longer than quickPipeline are spread over several connections.
//   - A pipeline may take half of the read timeout. Suppose that this is 1.5 seconds, and 10 renewals took 300 ms. The
//     next pipeline has up to 50. With distant replicas it takes 1.5 seconds, and the length stays. On a slow server
//     it takes 300 ms again, and the length grows.

import (
	"cmp"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// longestShare is the most renewals in one pipeline: about what a server reads from one connection at a time.
	longestShare = 100
	// quickPipeline is a time that is not worth a second connection.
	quickPipeline = 5 * time.Millisecond
	// firstPace is assumed until a pipeline was measured. It allows for replicas in another region.
	firstPace = 30 * time.Millisecond
)

// renewalQueue has the renewals that wait for a pipeline to one server.
type renewalQueue struct {
	// hooksRewriteKeys is set when a hook has changed a key in a pipeline.
	hooksRewriteKeys atomic.Bool

	mutex   sync.Mutex
	waiting []*queuedRenewal
	// singles counts the renewals that add has sent alone, until they return.
	singles int
	// starting counts the pipelines that wait for a slot of the gate, and running those that have one.
	starting, running int
	// pace is the time of the last pipeline for each lease that it confirmed, or 0.
	pace time.Duration
}

// queuedRenewal is one renewal, from when it is due until it has a result.
type queuedRenewal struct {
	*renewer
	// isTaken is set when a pipeline has confirmed the renewal, or it has begun to go alone.
	isTaken atomic.Bool
	// hasReturned is set when it has gone alone and has a result. Until then, a pipeline may still be quicker.
	hasReturned atomic.Bool
}

// add starts renewals that are due. It does not block.
func (q *renewalQueue) add(home node, due []*renewer) {
	q.mutex.Lock()
	defer q.mutex.Unlock()

	// The gate does not count a renewal whose goroutine has only just begun.
	if busy := max(q.singles, home.gate.inFlight(holderLane)); busy+len(due) <= home.gate.width() {
		q.singles += len(due)
		for _, r := range due {
			go q.sendSingle(r)
		}

		return
	}

	added := make([]queuedRenewal, len(due))
	for i, r := range due {
		added[i].renewer = r
		q.waiting = append(q.waiting, &added[i])
	}
	q.startPipelines(home)

	// The server may have been replaced, or a connection may be silent.
	time.AfterFunc(suspicionTime, func() {
		for i := range added {
			added[i].goAlone(true)
		}
	})
}

func (q *renewalQueue) sendSingle(r *renewer) {
	r.renewAlone(false)

	q.mutex.Lock()
	defer q.mutex.Unlock()

	q.singles--
}

// startPipelines starts as many pipelines as the waiting renewals need and may have. The caller holds the mutex.
func (q *renewalQueue) startPipelines(home node) {
	wanted := divideUp(len(q.waiting), q.lengthFor(quickPipeline))

	for q.starting < wanted && q.starting+q.running < pipelinesAtOnce(home.gate) {
		q.starting++
		go runPipeline(home)
	}
}

// pipelinesAtOnce leaves one slot to releases and Refresh, unless that would be a large part of the lane.
func pipelinesAtOnce(g *gate) int {
	if g.width() < 4 {
		return g.width()
	}

	return g.width() - 1
}

// take gives a pipeline that has got its slot an equal share of the waiting renewals. It may be empty.
func (q *renewalQueue) take(home node) []*queuedRenewal {
	q.mutex.Lock()
	defer q.mutex.Unlock()

	length := min(divideUp(len(q.waiting), q.starting), q.lengthFor(readTimeout(home)/2))
	q.starting--
	q.running++

	share := make([]*queuedRenewal, 0, length)
	for len(share) < length && len(q.waiting) > 0 {
		if next := q.waiting[0]; !next.hasReturned.Load() {
			share = append(share, next)
		}

		q.waiting[0] = nil
		q.waiting = q.waiting[1:]
	}

	return share
}

// finish follows each take. It is told how many leases the pipeline has confirmed, and in what time.
func (q *renewalQueue) finish(home node, confirmed int, elapsed time.Duration) {
	q.mutex.Lock()
	defer q.mutex.Unlock()

	if confirmed > 0 {
		q.pace = elapsed / time.Duration(confirmed)
	}

	q.running--
	q.startPipelines(home)
}

// lengthFor returns how many renewals fit into that time. The caller holds the mutex.
func (q *renewalQueue) lengthFor(limit time.Duration) int {
	return int(min(divideUp(limit, cmp.Or(q.pace, firstPace)), longestShare))
}

// readTimeout is the time that a whole pipeline has for its replies.
func readTimeout(home node) time.Duration {
	if timeout := home.client.Options().ReadTimeout; timeout > 0 {
		return min(timeout, answerTime)
	}

	return answerTime
}

func divideUp[T int | time.Duration](dividend, divisor T) T {
	return (dividend + divisor - 1) / divisor
}

// confirm is for a renewal that has succeeded in a pipeline.
func (r *queuedRenewal) confirm() {
	r.isTaken.Store(true)

	// On a slow server, thousands of needless commands would block the gate for minutes.
	r.endSingles(errSuperseded)
}

// goAlone sends the renewal as a single command, unless it is confirmed or has gone alone before.
func (r *queuedRenewal) goAlone(isOverdue bool) {
	if r.isTaken.Swap(true) {
		return
	}

	go func() {
		r.renewAlone(isOverdue)
		r.hasReturned.Store(true)
	}()
}
