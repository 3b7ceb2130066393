package redislock;

import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentSkipListMap;
import org.jspecify.annotations.Nullable;
import redislock.Channel.Reply;

/**
 * Where a server leaves the outcomes of requests that had to wait. One connection reads them with LOCK.NEXT, however
 * many requests there are. Reading also tells the server that this process is alive.
 */
final class Mailbox {
    /**
     * The server's decision on a request.
     *
     * @param fence the fencing token
     * @param asked the clock just before the read was sent
     * @param lease how long the lease lasts from the arrival of that read, in milliseconds
     */
    record Granted(long fence, double asked, long lease) {}

    /**
     * A request that the mailbox expects an outcome for.
     *
     * @param via the words that direct the request to this mailbox
     * @param outcome null for a refusal. Cancel it when the outcome is no longer wanted.
     */
    record Ticket(List<String> via, CompletableFuture<@Nullable Granted> outcome) {}

    private static final int IDLE_TIME = 10_000;

    private final Node node;
    private final Reader reader = new Reader();
    private final double created = Clock.now();
    private final Gate<Boolean> opened = new Gate<>();
    private final Map<Long, CompletableFuture<@Nullable Granted>> expected = new ConcurrentSkipListMap<>();
    private long lastId;
    private double lastUse = created;
    private volatile @Nullable String name;

    /** Why the mailbox has ended. That is final: the node opens a new one for later requests. */
    private volatile @Nullable LockException end;

    Mailbox(Node node) {
        this.node = node;
    }

    void open() {
        if (node.isInMemory()) {
            // Its connections cost nothing, so each waiter gets its own.
            opened.open(false);
            return;
        }

        var creation = reader.send(Command.of("LOCK.NEXT", "NEW", "0"));
        creation.thenAccept(this::takeName).whenComplete((done, thrown) -> {
            if (thrown == null) {
                reader.read();
                opened.open(true);
            } else {
                failToOpen(LockException.of(thrown));
            }
        });
    }

    private void takeName(Reply reply) {
        name = Replies.text(Replies.array(reply.value(), 3).get(0));
    }

    private void failToOpen(LockException cause) {
        String advice = "waiting for a lock needs the command LOCK.NEXT: give this user the ACL permission +lock.next";
        LockException error = cause.code().equals(LockException.NO_PERMISSION) ? cause.withAdvice(advice) : cause;

        // In this order, a caller that hears of the error and asks again gets a new mailbox.
        abandon(error);
        opened.fail(error);
    }

    /** True when the mailbox takes requests; false in the in-memory fake, which has no mailboxes. */
    CompletableFuture<Boolean> whenOpen() {
        return opened.pass();
    }

    /** Whether it is open, or being opened. */
    boolean isAlive() {
        return end == null;
    }

    boolean isOpen() {
        return name != null && end == null;
    }

    boolean wasDeniedWithin(double time) {
        LockException why = end;
        return why != null && why.code().equals(LockException.NO_PERMISSION) && Clock.now() < created + time;
    }

    boolean isOverdueBy(double time) {
        return reader.isSilentFor(name == null ? time : Reader.READ_TIME + time);
    }

    /** Keeps the mailbox from being closed as idle. False if it has ended. */
    synchronized boolean keepOpen() {
        lastUse = Clock.now();
        return end == null;
    }

    /** Call this before the request is sent: its outcome can arrive before its reply. */
    synchronized Ticket expect() {
        if (end != null) {
            throw lost(end);
        }

        long id = ++lastId;
        var outcome = new CompletableFuture<@Nullable Granted>();
        expected.put(id, outcome);
        outcome.whenComplete((granted, error) -> expected.remove(id));
        return new Ticket(List.of("VIA", name, Long.toString(id)), outcome);
    }

    private void deliver(List<?> outcome, double asked) {
        var waiter = expected.remove(Replies.number(outcome.get(0)));

        // Without a waiter the request was withdrawn, and that has released its grant.
        if (waiter != null) {
            var grant = Tasks.attempt(() -> CompletableFuture.completedFuture(grantIn(outcome, asked)));
            Tasks.forward(grant, waiter);
        }
    }

    /** An outcome is the id of its request, a word, and the details of that word. */
    private static @Nullable Granted grantIn(List<?> outcome, double asked) {
        return switch (Replies.text(outcome.get(1))) {
            case "granted" -> new Granted(Replies.token(outcome.get(2)), asked, Replies.count(outcome.get(4)));
            case "refused" -> null;
            case "error" -> throw LockException.ofServer(Replies.text(outcome.get(2)));
            default -> throw Replies.unexpected("an outcome", outcome);
        };
    }

    private synchronized boolean endIfIdle() {
        if (end == null && expected.isEmpty() && Clock.now() > lastUse + IDLE_TIME) {
            end = LockException.noAnswer("the mailbox was idle", null);
        }
        return end != null;
    }

    /** Stops reading, so the server forgets the mailbox. Its requests get a transient error, and are sent again. */
    void abandon(LockException why) {
        synchronized (this) {
            if (end != null) {
                return;
            }
            end = why;
        }

        reader.close();
        LockException error = lost(why);
        expected.values().forEach(waiter -> waiter.completeExceptionally(error));
    }

    /** If a request has reached a server that lacks this mailbox, a new one must be tried. */
    LockException explain(LockException error) {
        if (!error.code().equals(LockException.NO_MAILBOX)) {
            return error;
        }

        abandon(error);
        return lost(end);
    }

    private static LockException lost(LockException why) {
        return new LockException(LockException.NO_MAILBOX, "the wait was broken off: " + why.getMessage(), why);
    }

    /**
     * Sends one LOCK.NEXT after the other until the mailbox ends, and replaces a connection that fails.
     *
     * <p>Each reply starts the next read, so the loop needs no thread. A platform thread would add a context switch to
     * each grant. A virtual thread would deliver no grant while the program keeps all carriers busy.
     */
    private final class Reader {
        /** The longest time for which the server blocks a read, in milliseconds. */
        static final int READ_TIME = 2000;

        /** The server keeps a mailbox for 5 s after a read has ended. That leaves time to replace a dead connection. */
        private static final int READ_TIMEOUT = READ_TIME + 2500;

        /** After so many failed reads in a row, the mailbox has probably expired. */
        private static final int FAILED_READS = 4;

        private volatile @Nullable Channel channel;
        private int failures;

        /** Acknowledges the outcomes so far. So after a broken connection, the server sends the rest again. */
        private long cursor;

        void read() {
            if (endIfIdle()) {
                close();
                return;
            }

            var words = List.of("LOCK.NEXT", name, Long.toString(cursor), "WAIT", Integer.toString(READ_TIME));
            send(new Command(words, READ_TIMEOUT)).thenAccept(this::receive).whenComplete((done, thrown) -> {
                if (thrown == null) {
                    read();
                } else if (LockException.of(thrown).isUnanswered() && failures < FAILED_READS) {
                    Tasks.later(100 * failures++, this::read);
                } else {
                    abandon(LockException.of(thrown));
                }
            });
        }

        /** A reply has the mailbox's name, the next cursor, and the outcomes. */
        private void receive(Reply reply) {
            List<?> parts = Replies.array(reply.value(), 3);
            Replies.array(parts.get(2)).forEach(outcome -> deliver(Replies.array(outcome), reply.asked()));

            cursor = Replies.count(parts.get(1));
            failures = 0;
        }

        CompletableFuture<Reply> send(Command command) {
            return Tasks.attempt(() -> {
                if (channel == null || !channel.isUsable()) {
                    close();
                    channel = node.openChannel();
                }
                return channel.send(command);
            });
        }

        boolean isSilentFor(double time) {
            return channel != null && channel.isSilentFor(time);
        }

        void close() {
            if (channel != null) {
                channel.close();
            }
        }
    }
}
