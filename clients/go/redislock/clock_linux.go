package redislock

import (
	"time"

	"golang.org/x/sys/unix"
)

// now reads a clock that nobody can set. Go's own stands still while Linux sleeps, but the server's leases run on.
func now() time.Duration {
	var uptime unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_BOOTTIME, &uptime) // Every kernel that Go runs on has this clock.
	return time.Duration(uptime.Nano())
}
