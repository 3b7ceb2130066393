package redislock

import (
	"testing"
	"time"
)

func TestAStoppedTimerCannotBeSetAgain(t *testing.T) {
	next := &timer{action: func() {}}
	next.set(time.Hour)

	next.stop()
	next.set(time.Hour)

	if wasSet := next.clock.Stop(); wasSet {
		t.Fatal("the timer is set")
	}
}
