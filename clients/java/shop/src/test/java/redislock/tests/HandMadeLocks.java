package redislock.tests;

import org.springframework.context.annotation.Bean;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import redislock.Locks;

/** An application that makes its Locks itself, from the client that Spring stops and starts. */
class HandMadeLocks {
    @Bean
    Locks locks(LettuceConnectionFactory factory) {
        return Locks.of(factory.getRequiredNativeClient());
    }
}
