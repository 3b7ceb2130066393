package redislock;

import java.time.Duration;
import org.jspecify.annotations.Nullable;

/**
 * The result of {@link Locks#health}.
 *
 * @param error why locks fail now; null if they work
 * @param failingFor the time since the first of the checks that have failed in a row
 * @param lasting whether the error won't pass by itself, as it would in a failover or a quarantine
 */
public record LockHealth(@Nullable LockException error, Duration failingFor, boolean lasting) {}
