package redislock

import (
	"math/rand/v2"
	"testing"
	"time"
)

func TestARenewalIsNeverLateAndOnlySlightlyEarly(t *testing.T) {
	for _, ttl := range []time.Duration{shortestTTL, time.Second, defaultTTL, Forever} {
		for range 1000 {
			due := rand.N(Forever)

			if early := due - roundDown(due, ttl); early < 0 || early > ttl/200 {
				t.Fatalf("with a ttl of %v, a renewal after %v is early by %v", ttl, due, early)
			}
		}
	}
}

func TestRenewalsShareTimersAndLeaveNoneBehind(t *testing.T) {
	var shared schedule
	lock := &Lock{claim: &claim{terms: Options{TTL: 300 * time.Hour}}}

	renewers := make([]*renewer, 1000)
	for i := range renewers {
		renewers[i] = &renewer{lock: lock}
		shared.add(renewers[i], 100*time.Hour+time.Duration(i)*time.Second)
	}
	if len(shared.rounds) > 2 {
		t.Fatalf("renewals that are due within a step have %d timers", len(shared.rounds))
	}

	// A retry moves a renewal forward, and the next regular one does not postpone it.
	shared.add(renewers[0], 30*time.Hour)
	shared.add(renewers[0], 100*time.Hour)
	if left := renewers[0].booking.round.due - time.Since(scheduleEpoch); left > 30*time.Hour {
		t.Fatalf("the retry is due in %v", left)
	}

	for _, i := range rand.Perm(len(renewers)) {
		if booked := renewers[i].booking; booked.round.renewers[booked.index] != renewers[i] {
			t.Fatalf("renewer %d has lost its position", i)
		}
		shared.remove(renewers[i])
	}
	if len(shared.rounds) > 0 {
		t.Fatalf("%d timers are left", len(shared.rounds))
	}
}
