package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;

import java.util.List;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedClass;
import org.junit.jupiter.params.provider.EnumSource;
import redislock.Holder;
import redislock.Lease;
import redislock.LockException;

@ParameterizedClass
@EnumSource(Library.class)
class HoldersTest extends Fixture {
    HoldersTest(Library library) {
        super(library);
    }

    @Test
    void namesEachHolderWithItsLabel() throws Exception {
        assertEquals(List.of(), locks.holders("k"));
        String label = " 月报 a/b\nc ";
        Lease first = locks.acquire("k", locks.options().shared(true).label(label));
        Lease second = locks.acquire("k", locks.options().shared(true));

        List<Holder> holders = locks.holders("k");
        assertEquals(List.of(label, ""), holders.stream().map(Holder::label).toList());
        assertEquals(second.fence(), holders.get(1).fence());

        Holder oldest = holders.get(0);
        assertEquals(first.owner(), oldest.owner());
        assertEquals(ProcessHandle.current().pid(), oldest.process());
        assertTrue(first.owner().startsWith(oldest.host() + "/") && oldest.shared());
        assertTrue(oldest.remaining().toMinutes() > 50 && oldest.age().toMinutes() < 10);
    }

    @Test
    void theLockOfAnotherLibraryHasNoOrigin() {
        server.call("SET foreign token PX 600000");

        Holder holder = locks.holders("foreign").get(0);
        assertNull(holder.host());
        assertNull(holder.process());
        assertEquals("", holder.label());
        assertTrue(holder.remaining().toMinutes() > 1);
    }

    @Test
    void aBadLabelIsNamed() throws Exception {
        var options = locks.options();
        assertSays(
                IllegalArgumentException.class, "at most 256 bytes, but has 258", () -> options.label("月".repeat(86)));
        assertSays(IllegalArgumentException.class, "surrogate", () -> options.label("\ud800"));

        var longest = options.label("x".repeat(256));
        String owner = locks.acquire("k", longest).handOver();
        assertSays(IllegalArgumentException.class, "label", () -> locks.takeOver("k", owner, options.label("other")));
        locks.takeOver("k", owner, longest).close();
        assertFalse(server.has("k"));
    }

    @Test
    void aPingNeedsTheModuleButNoRight() {
        server.call("ACL SETUSER anna on >secret +@connection");
        connect("redis://anna:secret@127.0.0.1:" + server.port).ping();

        Server plain = keep(new Server());
        plain.call("ACL SETUSER anna on >secret +@connection");
        assertSays(
                LockException.class,
                "lacks the redislock",
                connect("redis://anna:secret@127.0.0.1:" + plain.port)::ping);
    }
}
