package redislock_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"go.uber.org/goleak"
	"redislock"
)

// bound is how long a test waits for something that must happen. Leases of an hour can't expire in this time.
const bound = time.Minute

var (
	background  = context.Background()
	thisProcess = os.Getpid()
	waiting     = &redislock.Options{Wait: redislock.Forever}
)

func TestMain(m *testing.M) {
	logging.Disable()
	slog.SetDefault(slog.New(slog.DiscardHandler))

	status := runWithServerForExamples(m)

	for end := time.Now().Add(bound); status == 0 && goleak.Find() != nil; {
		if time.Now().After(end) {
			fmt.Println(goleak.Find())
			status = 1
		}
	}

	os.Exit(status)
}

// runWithServerForExamples starts a server that has only a Unix socket, so it needs no port.
func runWithServerForExamples(m *testing.M) int {
	folder, err := os.MkdirTemp("", "examples")
	if err != nil {
		panic(err)
	}
	defer func() { _ = os.RemoveAll(folder) }()

	address = filepath.Join(folder, "socket")
	command := exec.Command(serverProgram(), "-")
	command.Stdin = strings.NewReader(fmt.Sprintf("port 0\ndir %q\nunixsocket %q\n%s", folder, address, withModule()))
	if err := command.Start(); err != nil {
		panic(err)
	}
	defer func() {
		_ = command.Process.Kill()
		_ = command.Wait()
	}()

	for end := time.Now().Add(bound); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if _, err := os.Stat(address); err == nil {
			return m.Run()
		}
	}

	panic("the server for the examples does not start")
}

func serverProgram() string {
	name, _, _ := strings.Cut(cmp.Or(os.Getenv("REDISLOCK_SERVERS"), "default"), ",")

	return filepath.Join(cmp.Or(os.Getenv("REDISLOCK_SERVERS_DIR"), "../../../target/servers"), name, "redis-server")
}

// server is a real server, and a client of it.
type server struct {
	*redis.Client
	process *os.Process
	port    int
}

// setUp lets a test run beside the others, with a server of its own.
func setUp(t *testing.T) (*server, *redislock.Client) {
	t.Parallel()
	s := startServer(t, withModule())
	return s, redislock.New(s.Client)
}

func withModule() string {
	module, _ := filepath.Abs(cmp.Or(os.Getenv("REDISLOCK_MODULE"), "../../../target/release/libredislock.so"))
	return fmt.Sprintf("save \"\"\nloadmodule %q\n", module)
}

var ports atomic.Int64

// startServer tries ports until the server gets one. They are low, since a cluster also needs the port 10,000 above.
// Each suite has its own ports. Another one may need a port again on which nothing listens now.
func startServer(t *testing.T, settings string, flags ...string) *server {
	var log strings.Builder
	for range 20 {
		folder, port := t.TempDir(), 10800+(os.Getpid()+int(ports.Add(1)))%100
		file := filepath.Join(folder, "redis.conf")
		ok(t, os.WriteFile(file, fmt.Appendf(nil, "bind 127.0.0.1\nport %d\ndir %q\nunixsocket socket\n%s", port, folder, settings), 0o600))
		command := exec.CommandContext(t.Context(), serverProgram(), append([]string{file}, flags...)...)
		// A SIGCONT to the group of the tests must not wake a server that a test has stopped.
		command.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
		log.Reset()
		command.Stdout, command.Stderr = &log, &log
		ok(t, command.Start())
		var ended atomic.Bool
		go func() { _ = command.Wait(); ended.Store(true) }()
		t.Cleanup(func() { until(t, ended.Load) })
		client := closing(t, redis.NewClient(&redis.Options{Addr: fmt.Sprint("127.0.0.1:", port)}))
		until(t, func() bool {
			// The server makes this file after it has got its port.
			_, err := os.Stat(filepath.Join(folder, "socket"))
			return ended.Load() || err == nil && client.Ping(background).Err() == nil
		})
		if !ended.Load() {
			return &server{client, command.Process, port}
		}
	}
	t.Fatal("the server does not start:\n", &log)
	return nil
}

func closing[C redis.UniversalClient](t *testing.T, client C) C {
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// promote makes the server a primary that grants at once.
func (s *server) promote(t *testing.T) {
	t.Helper()
	ok(t, s.Do(background, "REPLICAOF", "NO", "ONE").Err())
	ok(t, s.Do(background, "LOCK.QUARANTINE", "END").Err())
}

func (s *server) holds(key string) bool { return s.Exists(background, key).Val() == 1 }

func (s *server) awaitFree(t *testing.T, key string) {
	t.Helper()
	until(t, func() bool { return s.Do(background, "LOCK.INFO", key).Err() == redis.Nil })
}

// waitersField finds the number in a printed map of RESP3, and in the flat array of Redis 6.2.
var waitersField = regexp.MustCompile(`waiters[: ](\d+)`)

func (s *server) awaitWaiters(t *testing.T, key string, count int) {
	t.Helper()

	// To list a long queue again and again would take the processor from those who are joining it.
	until(t, func() bool {
		info, err := s.Do(background, "LOCK.INFO", key).Result()
		if err != nil {
			return err == redis.Nil && count == 0
		}

		return waitersField.FindStringSubmatch(fmt.Sprint(info))[1] == fmt.Sprint(count)
	})
}

func (s *server) info(section, name string) string {
	return s.InfoMap(background, section).Item(section, name)
}

// calls says how often the server has run a command.
func (s *server) calls(command string) (count int) {
	statistics := strings.ToLower(s.Info(background, "commandstats").Val())
	_, line, _ := strings.Cut(statistics, "cmdstat_"+command+":")
	_, _ = fmt.Sscanf(line, "calls=%d", &count)

	return count
}

// dialing returns a client whose sockets are wrapped.
func (s *server) dialing(t *testing.T, wrap func(net.Conn) net.Conn) *redis.Client {
	return closing(t, redis.NewClient(&redis.Options{
		Addr: s.Options().Addr,
		Dialer: func(_ context.Context, network, address string) (net.Conn, error) {
			socket, err := net.Dial(network, address)
			if err != nil {
				return nil, err
			}
			return wrap(socket), nil
		},
	}))
}

func obtain(t *testing.T, locker *redislock.Client, key string, opt *redislock.Options) *redislock.Lock {
	t.Helper()
	lock, err := locker.Obtain(background, key, time.Hour, opt)
	ok(t, err)
	return lock
}

// visit takes and releases a lock in the background.
func visit(ctx context.Context, locker *redislock.Client, key string, opt *redislock.Options) <-chan error {
	outcome := make(chan error, 1)
	go func() {
		lock, err := locker.Obtain(ctx, key, time.Hour, opt)
		if err == nil {
			err = lock.Release(ctx)
		}
		outcome <- err
	}()
	return outcome
}

func receive[T any](t *testing.T, from <-chan T) (value T) {
	t.Helper()
	select {
	case value = <-from:
	case <-time.After(bound):
		t.Fatal("nothing came")
	}
	return value
}

func until(t *testing.T, holds func() bool) {
	t.Helper()
	for end := time.Now().Add(bound); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Now().After(end) {
			t.Fatal("it did not happen")
		}
	}
}

func ok(t *testing.T, err error) {
	t.Helper()
	equal(t, err, nil)
}

func equal[T comparable](t *testing.T, got, want T) {
	t.Helper()
	if got != want {
		t.Fatalf("got %v, want %v", got, want)
	}
}

func wraps(t *testing.T, err error, targets ...error) {
	t.Helper()
	for _, target := range targets {
		if !errors.Is(err, target) {
			t.Fatalf("got %v, want %v in it", err, target)
		}
	}
}

func says(t *testing.T, got any, words string) {
	t.Helper()
	if !strings.Contains(fmt.Sprint(got), words) {
		t.Fatalf("got %v, want %q in it", got, words)
	}
}
