/** The Spring Boot starter, and the beans that replace the Redis locks of Spring Integration and ShedLock. */
@NullMarked
package redislock.spring;

import org.jspecify.annotations.NullMarked;
