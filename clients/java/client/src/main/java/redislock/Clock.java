package redislock;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;

/** Milliseconds on a clock that nobody can set, and that goes on while the process or the machine is stopped. */
final class Clock {
    private static final double BOOT = uptime() - monotonic();
    private static volatile double wall = System.currentTimeMillis() - monotonic();
    private static volatile double slept;

    private Clock() {}

    static double now() {
        // nanoTime stands still while Linux sleeps. A jump of the wall clock is the hint, and the uptime decides.
        double monotonic = monotonic();
        double offset = System.currentTimeMillis() - monotonic;
        if (Math.abs(offset - wall) > 500) {
            double gap = uptime() - monotonic() - BOOT;
            if (gap > slept) slept = gap;
            wall = offset;
        }
        return monotonic + slept;
    }

    /** The end of a lease, less the drift allowance. It counts from the request: the time of the grant is unknown. */
    static double deadline(double asked, long ttl) {
        return asked + ttl * 0.99 - 2;
    }

    private static double monotonic() {
        return System.nanoTime() / 1e6;
    }

    private static double uptime() {
        try {
            return Double.parseDouble(Files.readString(Path.of("/proc/uptime")).split(" ")[0]) * 1000;
        } catch (IOException | NumberFormatException notLinux) {
            return Double.NaN;
        }
    }
}
