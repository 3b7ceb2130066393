package redislock

import (
	"context"
	"io"
	"net"
	"sync"
	"time"
)

const (
	// pingTime keeps servers and proxies from closing a session as idle.
	pingTime = time.Second
	// sessionSilence is when a session that does not answer counts as ended. The server may have closed it unnoticed.
	sessionSilence = 10 * time.Second
	// longestPipeline is the most commands that a session sends in one round trip.
	longestPipeline = 1000
)

// session is the private connection to which all SESSION leases at one server are bound.
type session struct {
	connection *connection
	home       node
	commands   chan sessionCommand

	mutex sync.Mutex
	// members counts those who have joined and not left: locks, and requests that are about to become locks.
	members int
	leases  map[*lease]struct{}
	leftAt  time.Time
	ended   bool
}

type sessionCommand struct {
	args  []any
	reply chan reply
}

// joinSession returns the session of a server, and opens one if there is none. It stays open until the caller leaves.
func joinSession(home node) *session {
	home.mutex.Lock()
	defer home.mutex.Unlock()

	if s := home.session.Load(); s != nil && s.join() {
		return s
	}

	s := &session{home: home, commands: make(chan sessionCommand), members: 1, leases: map[*lease]struct{}{}}
	s.connection = connect(context.Background(), home, func(socket net.Conn) net.Conn { return watch(socket, s.end) })
	home.session.Store(s)

	go s.run()

	return s
}

func (s *session) join() bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if s.ended || s.connection.alive.Err() != nil {
		return false
	}
	s.members++

	return true
}

// protect makes the session report its end to the lease. It returns false if it has ended already.
func (s *session) protect(l *lease) bool {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if !s.ended {
		s.leases[l] = struct{}{}
	}

	return !s.ended
}

// leave undoes joinSession, and protect unless l is nil.
func (s *session) leave(l *lease) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	delete(s.leases, l)
	s.members--
	s.leftAt = time.Now()
}

func (s *session) ask(ctx context.Context, args ...any) reply {
	command := sessionCommand{args: args, reply: make(chan reply, 1)}

	select {
	case s.commands <- command:
	case <-s.connection.alive.Done():
		return reply{err: context.Cause(s.connection.alive)}
	case <-ctx.Done():
		return reply{err: ctx.Err()}
	}

	select {
	case result := <-command.reply:
		return result
	case <-ctx.Done():
		return reply{err: ctx.Err()}
	}
}

func (s *session) run() {
	defer s.end()

	ping := time.NewTicker(pingTime)
	defer ping.Stop()

	for {
		select {
		case first := <-s.commands:
			s.send(s.gather(first))
		case <-ping.C:
			s.send([]sessionCommand{{args: []any{"PING"}, reply: make(chan reply, 1)}})

			if s.home.isClosed(s.connection.alive) {
				s.closeIfIdleFor(0)
			}
			s.closeIfIdleFor(idleTime)
		case <-s.connection.alive.Done():
			return
		}
	}
}

// gather adds the commands that are waiting. One at a time, a crowd would outlast its provisional leases.
func (s *session) gather(first sessionCommand) []sessionCommand {
	commands := []sessionCommand{first}

	for len(commands) < longestPipeline {
		select {
		case next := <-s.commands:
			commands = append(commands, next)
		default:
			return commands
		}
	}

	return commands
}

func (s *session) send(commands []sessionCommand) {
	defer s.connection.closeAfter(sessionSilence).Stop()

	args := make([][]any, len(commands))
	for i, command := range commands {
		args[i] = command.args
	}

	for i, result := range s.connection.askAll(args) {
		commands[i].reply <- result
	}
}

func (s *session) closeIfIdleFor(limit time.Duration) {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	if s.members == 0 && time.Since(s.leftAt) >= limit {
		s.connection.close(errConnectionClosed)
	}
}

// end reports all leases as lost. The socket calls it before it closes, so holders know before the server does.
func (s *session) end() {
	s.mutex.Lock()
	defer s.mutex.Unlock()

	s.ended = true
	for l := range s.leases {
		l.lose("its connection ended")
	}
	clear(s.leases)

	s.home.session.CompareAndSwap(s, nil)
	s.connection.close(errConnectionClosed)
}

// watched is a socket that is read all the time. go-redis would see its end only at the next command.
type watched struct {
	net.Conn
	replies *io.PipeReader
	onEnd   func()
}

func watch(socket net.Conn, onEnd func()) net.Conn {
	replies, sink := io.Pipe()

	go func() {
		_, err := io.Copy(sink, socket)
		onEnd()
		sink.CloseWithError(err)
	}()

	return watched{Conn: socket, replies: replies, onEnd: onEnd}
}

func (w watched) Read(buffer []byte) (int, error) {
	return w.replies.Read(buffer)
}

func (w watched) Close() error {
	w.onEnd()
	_ = w.replies.Close()

	return w.Conn.Close()
}
