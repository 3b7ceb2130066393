package redislock.tests;

import java.util.ArrayList;
import java.util.List;
import org.junit.jupiter.api.AfterEach;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.support.GenericApplicationContext;
import shop.Shop;

/** Gives each test a new server, and runs the shop on it. */
abstract class ShopFixture {
    static final String JOB = "job-lock:prod:reports";

    final Server server = new Server(Server.MODULE);
    final SpringApplicationBuilder shop = new SpringApplicationBuilder(Shop.class);

    @AfterEach
    void stopServer() {
        server.close();
    }

    GenericApplicationContext run(String... properties) {
        var arguments = new ArrayList<>(List.of("spring.data.redis.host=127.0.0.1"));
        arguments.add("spring.data.redis.port=" + server.port);

        // The class Server asks with Jedis, which warns at each new connection.
        arguments.add("logging.level.redis.clients.jedis.Jedis=error");
        arguments.addAll(List.of(properties));
        return (GenericApplicationContext)
                shop.run(arguments.stream().map(property -> "--" + property).toArray(String[]::new));
    }

    <T> void addBean(Class<T> type, T bean) {
        shop.initializers(context -> ((GenericApplicationContext) context).registerBean(type, () -> bean));
    }
}
