"""The clock by which leases are judged, and the one time limit that all steps share."""

import sys
import time
from functools import partial

# Seconds on a clock that never steps, and on Linux goes on while the machine is suspended.
now = partial(time.clock_gettime, time.CLOCK_BOOTTIME) if sys.platform == "linux" else time.monotonic

# How long to wait for something that a healthy server does at once, in seconds.
STALL = 5.0
