package redislock.spring;

import static redislock.spring.PrivateClient.callProtected;
import static redislock.spring.PrivateClient.privateField;

import org.jspecify.annotations.Nullable;
import org.springframework.data.redis.connection.RedisConnectionFactory;
import org.springframework.data.redis.connection.RedisPassword;
import org.springframework.data.redis.connection.RedisStandaloneConfiguration;
import org.springframework.data.redis.connection.RedisStaticMasterReplicaConfiguration;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.util.ReflectionUtils;

/** Makes clients with the settings of a LettuceConnectionFactory. */
final class LettuceFactory implements PrivateClient.Factory {
    private final LettuceConnectionFactory factory;

    LettuceFactory(RedisConnectionFactory factory) {
        this.factory = (LettuceConnectionFactory) factory;
    }

    @Override
    public Object createClient() {
        // The factory has no getter for a static list of servers, and its client for such a list has no address.
        Object configuration = ReflectionUtils.getField(privateField(factory, "configuration"), factory);
        if (configuration instanceof RedisStaticMasterReplicaConfiguration group) {
            return group.getNodes().stream().map(node -> clientFor(node, group)).toList();
        }
        return callProtected(factory, "createClient");
    }

    private Object clientFor(RedisStandaloneConfiguration node, RedisStaticMasterReplicaConfiguration group) {
        var server = new RedisStandaloneConfiguration(node.getHostName(), node.getPort()) {
            // A provider of credentials asks again for each connection, so the login is not copied.
            @Override
            public @Nullable String getUsername() {
                return group.getUsername();
            }

            @Override
            public RedisPassword getPassword() {
                return group.getPassword();
            }
        };
        server.setDatabase(group.getDatabase());
        return callProtected(new LettuceConnectionFactory(server, factory.getClientConfiguration()), "createClient");
    }

    @Override
    public @Nullable Object generation() {
        try {
            return factory.isRunning() ? factory.getNativeClient() : null;
        } catch (IllegalStateException stoppedJustNow) {
            return null;
        }
    }
}
