package redislock

import (
	"net"
	"sync/atomic"
	"testing"
)

type socketWithCloseHook struct {
	net.Conn
	beforeClose func()
}

func (s socketWithCloseHook) Close() error {
	s.beforeClose()

	return s.Conn.Close()
}

// The server frees the locks of a session when its socket closes, so their holders must know before.
func TestASessionEndsBeforeItsSocketCloses(t *testing.T) {
	var hasEnded, hadEndedAtClose atomic.Bool

	near, far := net.Pipe()
	defer func() { _ = far.Close() }()

	socket := socketWithCloseHook{Conn: near, beforeClose: func() { hadEndedAtClose.Store(hasEnded.Load()) }}
	_ = watch(socket, func() { hasEnded.Store(true) }).Close()

	if !hadEndedAtClose.Load() {
		t.Fatal("the socket was closed while the holders relied on their locks")
	}
}
