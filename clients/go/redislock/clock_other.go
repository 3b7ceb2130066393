//go:build !linux

package redislock

import "time"

var started = time.Now()

// now reads a clock that nobody can set.
func now() time.Duration { return time.Since(started) }
