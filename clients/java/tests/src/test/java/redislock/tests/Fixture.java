package redislock.tests;

import java.util.ArrayDeque;
import java.util.Deque;
import org.junit.jupiter.api.AfterEach;
import redislock.Locks;
import redislock.ServerLock;

/** Gives each test a new server, and closes what the test has opened. */
abstract class Fixture {
    private final Deque<AutoCloseable> opened = new ArrayDeque<>();
    final Server server = keep(new Server(Server.MODULE + " foreign-locks yes"));
    final Library library;
    final Locks locks;
    final ServerLock lock;

    Fixture(Library library) {
        this.library = library;
        locks = connect(server.url());
        lock = locks.getLock("k");
    }

    final <T extends AutoCloseable> T keep(T resource) {
        opened.push(resource);
        return resource;
    }

    final Locks connect(String url) {
        return locksOf(library.client(url));
    }

    final Locks locksOf(AutoCloseable client) {
        return keep(Locks.of(keep(client), Support.LONG));
    }

    @AfterEach
    void closeAll() throws Exception {
        for (AutoCloseable resource : opened) resource.close();
    }
}
