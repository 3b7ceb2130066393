package redislock

import (
	"errors"
	"testing"
	"time"
)

func TestListenersHearOfLeasesThatEndInASuspend(t *testing.T) {
	t.Parallel()

	// The second lease ends after the first check, so further ones must follow.
	ends := []time.Duration{0, 2 * suspendCheckInterval, time.Hour}
	heard := make([]chan error, len(ends))
	leases := make([]*lease, len(ends))

	for i, left := range ends {
		heard[i] = make(chan error, 1)
		leases[i] = &lease{until: now() + 2*time.Hour, last: Forever}
		leases[i].onEnd(func(why error) { heard[i] <- why })
		defer leases[i].lose(notHeld)

		// As after a suspend, the alarm has more time left than the lease.
		leases[i].mutex.Lock()
		leases[i].until = now() + left
		leases[i].mutex.Unlock()
	}

	for i := range 2 {
		select {
		case why := <-heard[i]:
			if !errors.Is(why, errExpired) {
				t.Errorf("lease %d has ended with %v", i, why)
			}
		case <-time.After(time.Minute):
			t.Fatalf("the listener of lease %d has heard nothing", i)
		}
	}

	if _, err := leases[2].left(); err != nil {
		t.Errorf("a lease that outlasts the suspend has ended: %v", err)
	}
}

func TestTheSuspendCheckEndsWithItsLastLeaseAndBeginsAgain(t *testing.T) {
	t.Parallel()
	var checker suspendChecker

	isPlanned := func() bool {
		checker.mutex.Lock()
		defer checker.mutex.Unlock()

		return checker.leases != nil
	}

	for range 2 {
		held := &lease{until: now() + time.Hour}
		checker.add(held)
		if !isPlanned() {
			t.Fatal("no check is planned for a lease")
		}

		checker.remove(held)
		for end := time.Now().Add(time.Minute); isPlanned(); time.Sleep(10 * time.Millisecond) {
			if time.Now().After(end) {
				t.Fatal("the checks go on without a lease")
			}
		}
	}
}
