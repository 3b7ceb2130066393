package redislock_test

import (
	"bytes"
	"io"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"redislock"
)

// bindingTrap is a socket that counts the commands with SESSION, and breaks at the first one.
type bindingTrap struct {
	net.Conn
	bindings *atomic.Int64
}

func (trap bindingTrap) Write(request []byte) (int, error) {
	if bytes.Contains(request, []byte("SESSION")) && trap.bindings.Add(1) == 1 {
		return 0, io.EOF
	}

	return trap.Conn.Write(request)
}

func TestATakeOverDoesNotResendItsBinding(t *testing.T) {
	s, locker := setUp(t)
	session := &redislock.Options{Session: true}

	var bindings atomic.Int64
	worker := redislock.New(s.dialing(t, func(socket net.Conn) net.Conn {
		return bindingTrap{Conn: socket, bindings: &bindings}
	}))

	_, err := worker.TakeOver(background, "k", obtain(t, locker, "k", nil).Token(), time.Hour, session)
	equal(t, redislock.IsTransient(err), true)
	equal(t, bindings.Load(), 1)

	// The trap lets further bindings through, so a second copy would have succeeded.
	lock, err := worker.TakeOver(background, "other", obtain(t, locker, "other", nil).Token(), time.Hour, session)
	ok(t, err)
	ok(t, lock.Release(background))
}
