package redislock

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/redis/go-redis/v9"
)

var (
	// ErrNotObtained means that the lock was not granted in time. From [Lock.Refresh] it means that the lock is lost.
	ErrNotObtained = errors.New("redislock: not obtained")
	// ErrLockNotHeld means that the lock is lost, or was released.
	ErrLockNotHeld = errors.New("redislock: lock not held")
	// ErrNoModule means that the server does not know the LOCK commands.
	ErrNoModule = errors.New("redislock: the server lacks the redislock module: build it with `make build` in the " +
		"redislock repository, and start the server with `--loadmodule libredislock.so` (most hosted servers can't)")

	errReleased = fmt.Errorf("%w: it was released", ErrLockNotHeld)
	errNoAnswer = errors.New("redislock: the server did not answer in time")
	errTooLate  = errors.New("redislock: the grant came when its lease was over")
)

// answered says whether the server has replied, with a value, Null or an error. If not, the command may yet run.
func answered(err error) bool {
	_, fromServer := errors.AsType[redis.Error](err)
	return err == nil || fromServer
}

func saysNotHeld(err error) bool {
	return err != nil && (errors.Is(err, redis.Nil) || redis.HasErrorPrefix(err, "WRONGTYPE"))
}

// mayPass says whether it makes sense to send the request again.
func mayPass(err error) bool {
	reply, fromServer := errors.AsType[redis.Error](err)
	if !fromServer {
		return err != nil && !errors.Is(err, redis.ErrClosed)
	}
	switch code, _, _ := strings.Cut(reply.Error(), " "); code {
	case "MOVED", "ASK", "TRYAGAIN", "CLUSTERDOWN", "UNBLOCKED", "REPLACED", "LOADING", "BUSY", "READONLY",
		"MASTERDOWN", "NOREPLICAS", "MISCONF", "OOM", "QUEUEFULL", "QUARANTINE":
		return true
	}
	return redis.IsMaxClientsError(err)
}

func explained(err error) error {
	if err != nil && redis.HasErrorPrefix(err, "unknown command") {
		return fmt.Errorf("%w: %w", ErrNoModule, err)
	}
	return err
}

func timedOut(err error) bool {
	return err == errNoAnswer || errors.Is(err, os.ErrDeadlineExceeded)
}
