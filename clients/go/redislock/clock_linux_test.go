package redislock

import (
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"
)

// The test runs itself again in a time namespace, whose clocks look as if the machine had been suspended for 20 years.
func TestTheClockIncludesASuspend(t *testing.T) {
	const suspend = 20 * 365 * 24 * time.Hour

	if os.Getenv("REDISLOCK_AFTER_SUSPEND") != "" {
		if uptime := now(); uptime < suspend {
			t.Fatalf("the clock shows %v, which leaves out the suspend", uptime)
		}

		return
	}

	afterSuspend := func(program ...string) *exec.Cmd {
		options := []string{"--map-root-user", "--fork", "--time", "--boottime", fmt.Sprint(int64(suspend.Seconds()))}

		return exec.Command("unshare", append(options, program...)...)
	}
	if output, err := afterSuspend("true").CombinedOutput(); err != nil {
		t.Skipf("this system allows no time namespace: %v %s", err, output)
	}

	child := afterSuspend(os.Args[0], "-test.run", t.Name())
	child.Env = append(os.Environ(), "REDISLOCK_AFTER_SUSPEND=yes")
	if output, err := child.CombinedOutput(); err != nil {
		t.Fatalf("%v\n%s", err, output)
	}
}
