package redislock

import (
	"context"
	"testing"
	"time"
)

// A release is repeated for the length of the lease, and a renewal with GT leaves an extension as it is.
func TestALeaseKeepsTheLengthOfItsExtension(t *testing.T) {
	extended := lease{ttl: 30 * time.Second}

	extended.beginRenewal(time.Hour)
	extended.beginRenewal(30 * time.Second)

	if length := extended.length(); length != time.Hour {
		t.Fatalf("the release would give up after %v", length)
	}
}

func TestTheContextOfTheWorkEndsBeforeALateAlarm(t *testing.T) {
	for method, hasEnded := range map[string]func(context.Context) bool{
		"Err": func(ctx context.Context) bool { return ctx.Err() != nil },
		"Done": func(ctx context.Context) bool {
			select {
			case <-ctx.Done():
				return true
			default:
				return false
			}
		},
	} {
		ctx, cancel := context.WithCancelCause(t.Context())

		// This lease has no alarm, as if the process had been stopped and the alarm had not run yet.
		held := &lease{until: now() + time.Hour, last: Forever, listeners: []func(error){cancel}}
		work := leaseContext{Context: ctx, lease: held}
		if hasEnded(work) {
			t.Errorf("%s reports the end of a valid lease", method)
		}

		held.until = now()
		if !hasEnded(work) {
			t.Errorf("%s does not report that the lease has expired", method)
		}
	}
}
