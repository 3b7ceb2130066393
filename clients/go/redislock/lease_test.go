package redislock

import (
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
