package redislock.tests;

import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.logging.Handler;
import java.util.logging.LogRecord;
import java.util.logging.Logger;

/** Collects what the package logs. System.Logger writes to java.util.logging unless a program sets up another. */
class LogLines extends Handler implements AutoCloseable {
    private static final Logger LOGGER = Logger.getLogger("redislock");

    private final Queue<String> lines = new ConcurrentLinkedQueue<>();

    LogLines() {
        LOGGER.addHandler(this);
    }

    long count(String words) {
        return lines.stream().filter(line -> line.contains(words)).count();
    }

    void await(String words) throws Exception {
        Support.until(() -> count(words) > 0);
    }

    @Override
    public void publish(LogRecord line) {
        lines.add(line.getMessage());
    }

    @Override
    public void flush() {}

    @Override
    public void close() {
        LOGGER.removeHandler(this);
    }
}
