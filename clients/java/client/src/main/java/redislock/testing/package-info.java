/** Locks for unit tests that have no server. */
@NullMarked
package redislock.testing;

import org.jspecify.annotations.NullMarked;
