package redislock

import (
	"math/bits"
	"sync"
	"time"
)

// stepsInTTL limits how early a renewal may be: by a 200th of its ttl.
const stepsInTTL = 200

// scheduleEpoch is the origin of a schedule's times. They are on the clock of Go's timers, and not readings of now().
// Otherwise a renewal could join a round whose timer has stood still while the machine slept.
var scheduleEpoch = time.Now()

// schedule lets renewals that are due at nearly the same time share one timer and one goroutine. To wake up for each
// would cost more than the renewals themselves.
type schedule struct {
	mutex  sync.Mutex
	rounds map[time.Duration]*round
}

// round has the renewers that are due at one time. It is in its schedule for as long as it has any.
type round struct {
	due      time.Duration
	timer    *time.Timer
	renewers []*renewer
}

// booking is the position of a renewer in the schedule. Its round is nil while it has none.
type booking struct {
	round *round
	index int
}

// roundDown moves a time back to a multiple of a step. That is a power of two, so that similar ttls have the same one.
func roundDown(due, ttl time.Duration) time.Duration {
	step := time.Duration(1) << (bits.Len64(uint64(ttl/stepsInTTL)) - 1)

	return due &^ (step - 1)
}

// add makes the renewer due after the pause at the latest.
func (s *schedule) add(r *renewer, pause time.Duration) {
	moment := time.Since(scheduleEpoch)
	due := roundDown(moment+pause, r.ttl())

	s.mutex.Lock()
	defer s.mutex.Unlock()

	if booked := r.booking.round; booked != nil && booked.due <= due {
		return
	}
	s.removeLocked(r)

	if s.rounds == nil {
		s.rounds = map[time.Duration]*round{}
	}

	joined := s.rounds[due]
	if joined == nil {
		joined = &round{due: due}
		joined.timer = time.AfterFunc(due-moment, func() { renewAll(s.take(joined)) })
		s.rounds[due] = joined
	}

	r.booking = booking{round: joined, index: len(joined.renewers)}
	joined.renewers = append(joined.renewers, r)
}

func (s *schedule) remove(r *renewer) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	s.removeLocked(r)
}

func (s *schedule) removeLocked(r *renewer) {
	left := r.booking.round
	if left == nil {
		return
	}

	// The last renewer fills the gap.
	last := len(left.renewers) - 1
	left.renewers[last].booking.index = r.booking.index
	left.renewers[r.booking.index] = left.renewers[last]
	left.renewers[last] = nil
	left.renewers = left.renewers[:last]
	r.booking = booking{}

	if last == 0 {
		left.timer.Stop()
		delete(s.rounds, left.due)
	}
}

// take ends a round whose timer has fired, and returns its renewers.
func (s *schedule) take(fired *round) []*renewer {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	// If its last renewer has left meanwhile, another round may have its time.
	if s.rounds[fired.due] == fired {
		delete(s.rounds, fired.due)
	}

	for _, r := range fired.renewers {
		r.booking = booking{}
	}

	return fired.renewers
}
