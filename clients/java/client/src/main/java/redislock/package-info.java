/** Locks in a Redis or Valkey server that loads the redislock module. Start with {@link redislock.Locks}. */
@NullMarked
package redislock;

import org.jspecify.annotations.NullMarked;
