package redislock

import (
	"context"
	"io"
	"net"
	"time"

	"github.com/redis/go-redis/v9"
)

// pingTime keeps servers and proxies from closing a session as idle, however rare its renewals are.
const pingTime = time.Second

// session is the connection that one lease is tied to.
type session struct {
	*connection
	// alive ends when the first socket does. A second socket would not have the lease.
	alive context.Context
	end   context.CancelFunc
}

func openSession(home *redis.Options) *session {
	s := &session{}
	s.alive, s.end = context.WithCancel(context.Background())
	s.connection = connect(home, func(ctx context.Context, network, address string) (net.Conn, error) {
		socket, err := home.Dialer(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return watch(socket, s.end), nil
	})
	context.AfterFunc(s.alive, s.close)
	return s
}

func (s *session) keepAlive() {
	for {
		select {
		case <-time.After(pingTime):
			s.client.Ping(s.alive)
		case <-s.alive.Done():
			return
		}
	}
}

// watched is a socket that is read all the time. go-redis would see its end only at the next command.
type watched struct {
	net.Conn
	replies *io.PipeReader
}

func watch(socket net.Conn, ended func()) net.Conn {
	replies, sink := io.Pipe()
	go func() {
		_, err := io.Copy(sink, socket)
		ended()
		sink.CloseWithError(err)
	}()
	return watched{socket, replies}
}

func (w watched) Read(buffer []byte) (int, error) { return w.replies.Read(buffer) }

func (w watched) Close() error {
	_ = w.replies.Close()
	return w.Conn.Close()
}
