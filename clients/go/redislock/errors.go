package redislock

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"syscall"

	"github.com/redis/go-redis/v9"
)

var (
	// ErrNotObtained means that somebody else has the lock. From [Lock.Refresh] it means that the lock is lost.
	// A server that is down, full or read-only causes another error.
	ErrNotObtained = errors.New("redislock: not obtained")
	// ErrLockNotHeld means that the lock is lost, or was released.
	ErrLockNotHeld = errors.New("redislock: lock not held")
	// ErrClosed means that [Client.Close] was called before the lock was granted.
	ErrClosed = errors.New("redislock: the client is closed")
	// ErrNoModule means that the server does not know the LOCK commands.
	ErrNoModule = errors.New("redislock: the server lacks the redislock module: build it with `make build` in the " +
		"redislock repository, and start the server with `--loadmodule libredislock.so` (most hosted servers can't); " +
		"for unit tests, see Testing in the package's README")

	errReleased         = fmt.Errorf("%w: it was released", ErrLockNotHeld)
	errNoAnswer         = errors.New("redislock: the server did not answer in time")
	errTooLate          = errors.New("redislock: the grant came when its lease was over")
	errAbandoned        = errors.New("redislock: the command was given up before it was sent")
	errConnectionClosed = errors.New("redislock: the connection was closed")
	errMoved            = errors.New("redislock: the client has moved to another server")
	errWouldBlock       = errors.New("redislock: the request would block its connection until the replicas confirm it")
	errUnexpectedReply  = errors.New("redislock: unexpected reply")
	errSuperseded       = errors.New("redislock: another renewal has succeeded")
	errNoPipelines      = errors.New("redislock: the client has no pipelines")
	errExpired          = errors.New("it was not renewed in time")
	errAlreadyGone      = errors.New("redislock: an unanswered release has run, or the lease has expired")
)

// serverError is an error of the server that came through a mailbox, or that we have reworded.
type serverError string

func (e serverError) Error() string { return string(e) }

// RedisError makes it a redis.Error, like the same error in a reply.
func (serverError) RedisError() {}

// codeOf returns the first word of an error of the server, or "" for any other error.
func codeOf(err error) string {
	reply, isReply := errors.AsType[redis.Error](err)
	if !isReply {
		return ""
	}

	code, _, _ := strings.Cut(reply.Error(), " ")

	return code
}

// answered says whether the server has replied, with a value, Null or an error. If not, the command may yet run.
func answered(err error) bool {
	return err == nil || codeOf(err) != ""
}

func saysNotHeld(err error) bool {
	return errors.Is(err, redis.Nil) || codeOf(err) == "WRONGTYPE"
}

// IsTransient says whether the same call may succeed later: the server was unreachable, or in a passing state such as
// loading, a failover or a quarantine. It is false for a refusal, a lost lock, a cancelled context and a wrong request.
//
// After an error of the connection, the command of [Lock.Guarded] may have run.
func IsTransient(err error) bool {
	if !transient(err) || isAny(err, ErrNotObtained, context.Canceled) {
		return false
	}

	_, isNetwork := errors.AsType[net.Error](err)

	return answered(err) || isNetwork ||
		isAny(err, io.EOF, io.ErrUnexpectedEOF, redis.ErrPoolTimeout, redis.ErrPoolExhausted) ||
		isAny(err, errNoAnswer, errConnectionClosed, errClientClosed, errMoved) ||
		// go-redis has no value for this error.
		strings.Contains(err.Error(), "redis: all sentinels")
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// unreachable says whether a transient error comes from the network.
func unreachable(err error) bool {
	return !answered(err) && !isAny(err, errTooLate, errMoved)
}

// transient says whether it makes sense to send the request again.
func transient(err error) bool {
	switch codeOf(err) {
	case "":
		return err != nil && !isFinal(err)
	case "MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "UNBLOCKED", "REPLACED", "LOADING", "BUSY", "READONLY",
		"MASTERDOWN", "NOREPLICAS", "MISCONF", "OOM", "QUEUEFULL", "QUARANTINE", "NOMAILBOX":
		return true
	}

	return hasTooManyClients(err)
}

// hasTooManyClients says whether the server has refused a connection. A cluster node has another wording for that,
// which IsMaxClientsError of go-redis 9.19 does not know.
func hasTooManyClients(err error) bool {
	return redis.HasErrorPrefix(err, "max number of clients")
}

// isFinal says whether an error that is not the server's would only happen again.
func isFinal(err error) bool {
	return errors.Is(err, redis.ErrClosed) || errors.Is(err, ErrLockNotHeld) || errors.Is(err, errUnexpectedReply) ||
		panicIn(err) != nil
}

// explained adds what the program's author has to change. It drops advice to send LOCK.NEXT or RECLAIM, which is
// our job.
func explained(err error) error {
	const reclaimAdvice = ". If the conditions under RECLAIM"

	switch code := codeOf(err); {
	case code == "NOMAILBOX":
		return serverError("NOMAILBOX the server has dropped this wait, as it does in a failover or a restart. Retry")
	case code == "QUEUEFULL" && strings.Contains(err.Error(), "LOCK.NEXT"):
		return serverError("QUEUEFULL the waiters and this process's unread results have reached max-waiters. Retry")
	case code == "QUARANTINE" && strings.Contains(err.Error(), reclaimAdvice):
		cause, _, _ := strings.Cut(err.Error(), reclaimAdvice)
		return serverError(cause)
	case code != "ERR":
		return err
	case isModuleTooOld(err):
		return fmt.Errorf("%w: the redislock module is older than this library, so upgrade it on all servers first", err)
	case redis.HasErrorPrefix(err, "unknown command"):
		return fmt.Errorf("%w: %w", ErrNoModule, err)
	}

	return err
}

// keyHasData explains the WRONGTYPE of a request. The server does not say which of several keys has the data.
func keyHasData(err error, keys []string) error {
	const advice = `and a lock needs its own key, such as one that begins with "lock:"`

	if len(keys) > 1 {
		return fmt.Errorf("%w: one of the keys %q holds other data, %s", err, keys, advice)
	}

	return fmt.Errorf("%w: the key %q holds other data, %s", err, keys[0], advice)
}

// isModuleTooOld says whether the module lacks an option or LOCK.NEXT. That command is only sent to a server that has
// answered a request, so the server has the module.
func isModuleTooOld(err error) bool {
	lacksNext := redis.HasErrorPrefix(err, "unknown command") && strings.Contains(err.Error(), "LOCK.NEXT")

	return lacksNext || redis.HasErrorPrefix(err, "unknown option")
}

func timedOut(err error) bool {
	return errors.Is(err, errNoAnswer) || errors.Is(err, os.ErrDeadlineExceeded)
}

// wasReset says whether a connection broke after it was opened.
func wasReset(err error) bool {
	_, isNetwork := errors.AsType[*net.OpError](err)
	isBroken := isNetwork || isAny(err, io.EOF, io.ErrUnexpectedEOF, syscall.ECONNRESET, errConnectionClosed)

	return isBroken && !timedOut(err) && (!dialFailed(err) || errors.Is(err, syscall.ECONNRESET))
}

func dialFailed(err error) bool {
	failure, isNetwork := errors.AsType[*net.OpError](err)

	return isNetwork && failure.Op == "dial"
}
