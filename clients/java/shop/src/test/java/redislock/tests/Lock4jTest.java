package redislock.tests;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNotNull;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertTrue;
import static redislock.tests.Support.assertSays;
import static redislock.tests.Support.elsewhere;
import static redislock.tests.Support.until;

import com.baomidou.lock.LockInfo;
import com.baomidou.lock.LockTemplate;
import com.baomidou.lock.annotation.Lock4j;
import com.baomidou.lock.exception.LockFailureException;
import java.time.Duration;
import java.util.Collections;
import java.util.concurrent.Callable;
import java.util.concurrent.Executors;
import java.util.concurrent.ForkJoinPool;
import java.util.concurrent.ForkJoinTask;
import java.util.concurrent.Future;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;
import org.springframework.context.support.GenericApplicationContext;
import redislock.LockException;
import shop.LeaseExecutor;
import shop.Refunds;

/** Locks of lock4j that outlive the call that took them. */
class Lock4jTest extends ShopFixture {
    /** Each method keeps its lock, to refuse a second submission. */
    static class Forms {
        @Lock4j(name = "fixed", expire = 600_000, acquireTimeout = 0, autoRelease = false)
        public void submitWithExpire() {}

        @Lock4j(name = "renewed", acquireTimeout = 0, autoRelease = false)
        public void submitWithoutExpire() {}
    }

    @Test
    void aKeptLockExcludesTheNextCallOfItsPooledThread() throws Exception {
        shop.initializers((GenericApplicationContext context) -> context.registerBean(Forms.class));

        try (var context = run()) {
            Forms forms = context.getBean(Forms.class);
            assertEquals(1, countAccepted(forms::submitWithExpire));
            assertEquals(1, countAccepted(forms::submitWithoutExpire));
        }
    }

    /** Submits 50 times on 10 pooled threads, and then once more on each thread that was accepted. */
    private static int countAccepted(Runnable form) throws Exception {
        Callable<Integer> submission = () -> {
            int accepted = 0;
            while (accepted < 2 && isAccepted(form)) {
                accepted++;
            }
            return accepted;
        };

        var pool = Executors.newFixedThreadPool(10);
        try {
            int accepted = 0;
            for (Future<Integer> result : pool.invokeAll(Collections.nCopies(50, submission))) {
                accepted += result.get();
            }
            return accepted;
        } finally {
            pool.shutdownNow();
        }
    }

    private static boolean isAccepted(Runnable form) {
        try {
            form.run();
            return true;
        } catch (LockFailureException refusal) {
            return false;
        }
    }

    @Test
    void aSecondTaskOnTheHoldersThreadIsRefused() throws Exception {
        var pool = new ForkJoinPool(1);

        try (var context = run()) {
            Refunds refunds = context.getBean(Refunds.class);
            Runnable refund = () -> refunds.refund("42", () -> {});
            ForkJoinTask<?> second = ForkJoinTask.adapt(() -> {
                assertSays(LockException.class, "is held by another task", refund::run);
            });

            // The pool's only thread runs the second task while the holder waits for it.
            Runnable payment = () -> {
                second.fork().join();
                refund.run();
            };
            var holder = new FutureTask<>(() -> refunds.refund("42", payment), null);
            pool.execute(holder);
            holder.get();

            assertEquals(0L, server.call("DBSIZE"));
        } finally {
            pool.shutdownNow();
        }
    }

    @Test
    void anotherThreadReleasesALockOfTheTemplate() throws Exception {
        try (var context = run()) {
            LockTemplate template = context.getBean(LockTemplate.class);

            for (long expire : new long[] {600_000, -1}) {
                LockInfo lock = template.lock("k", expire, 60_000);
                assertTrue(server.has("k"));

                assertTrue(elsewhere(() -> template.releaseLock(lock)));
                assertFalse(server.has("k"));
            }
        }
    }

    @Test
    void onlyALockWithoutExpireIsRenewed() throws Exception {
        try (var context = run("redislock.ttl=4s", "lock4j.expire=1000")) {
            LockTemplate template = context.getBean(LockTemplate.class);
            LockInfo renewed = template.lock("renewed", -1, 60_000);
            LockInfo fixed = template.lock("fixed", 4000, 60_000);
            template.lock("long", 600_000, 60_000);

            until(() -> !server.has("fixed"));

            server.assertTtl("long", Duration.ofMinutes(10));
            assertFalse(template.releaseLock(fixed));
            assertTrue(template.releaseLock(renewed));
        }
    }

    @Test
    void anInterruptedThreadGetsNoLockAndStaysInterrupted() {
        try (var context = run()) {
            LeaseExecutor executor = context.getBean(LeaseExecutor.class);

            Thread.currentThread().interrupt();
            assertNull(executor.acquire("k", "value", 600_000, 60_000));
            assertTrue(Thread.interrupted());

            assertNotNull(executor.acquire("k", "value", 600_000, 60_000));
        }
    }
}
