package redislock

import (
	"bytes"
	"crypto/rand"
	"testing"
)

// It replaces a global variable, so it must not run in parallel with other tests.
func TestAnOwnerComesFromTheSecureRandomSource(t *testing.T) {
	secure := rand.Reader
	defer func() { rand.Reader = secure }()

	ownerFrom := func(value byte) string {
		rand.Reader = bytes.NewReader(bytes.Repeat([]byte{value}, 1024))

		return newOwner("")
	}

	first := ownerFrom(1)
	if ownerFrom(1) != first || ownerFrom(2) == first {
		t.Fatalf("crypto/rand does not decide the owner %q", first)
	}
}
