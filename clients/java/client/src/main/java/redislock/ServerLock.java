package redislock;

import static java.util.concurrent.TimeUnit.SECONDS;

import java.time.Duration;
import java.util.List;
import java.util.Objects;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.locks.Condition;
import java.util.concurrent.locks.Lock;
import java.util.concurrent.locks.ReadWriteLock;
import org.jspecify.annotations.Nullable;
import redislock.Holds.Hold;

/**
 * A fair, reentrant lock that belongs to the thread that took it, with the methods of Redisson's RLock. All objects
 * that one {@link Locks} gives for a key are the same lock.
 */
public final class ServerLock implements Lock {
    /** The shared and the exclusive lock of one key. A writer may take the read lock, but not the other way round. */
    public record ReadWrite(ServerLock readLock, ServerLock writeLock) implements ReadWriteLock {}

    private final Link link;
    private final Holds holds;
    private final String key;
    private final LockOptions options;
    private final boolean shared;

    ServerLock(Link link, Holds holds, String key, LockOptions options) {
        this.link = link;
        this.holds = holds;
        this.key = Objects.requireNonNull(key, "key");
        this.options = Objects.requireNonNull(options, "options").waitFor(LockOptions.FOREVER);
        this.shared = !options.mode.isEmpty();
    }

    @Override
    public void lock() {
        lock(0, SECONDS);
    }

    /** Takes the lock with a lease that is not renewed. With a leaseTime of 0 or less it is {@link #lock()}. */
    public void lock(long leaseTime, TimeUnit unit) {
        take(leased(leaseTime, unit), request -> Tasks.join(request.start()));
    }

    @Override
    public void lockInterruptibly() throws InterruptedException {
        lockInterruptibly(0, SECONDS);
    }

    /** The same as {@link #lock(long, TimeUnit)}, but an interrupt ends the wait. */
    public void lockInterruptibly(long leaseTime, TimeUnit unit) throws InterruptedException {
        if (Thread.interrupted()) throw new InterruptedException();
        take(leased(leaseTime, unit), Acquisition::awaitGrant);
    }

    @Override
    public boolean tryLock() {
        return tryTake(options.waitFor(Duration.ZERO), request -> Tasks.join(request.start()));
    }

    @Override
    public boolean tryLock(long waitTime, TimeUnit unit) throws InterruptedException {
        return tryLock(waitTime, 0, unit);
    }

    /** The same as {@link #lockInterruptibly(long, TimeUnit)}, but it returns false after waitTime. */
    public boolean tryLock(long waitTime, long leaseTime, TimeUnit unit) throws InterruptedException {
        if (Thread.interrupted()) throw new InterruptedException();
        var wait = Duration.ofNanos(unit.toNanos(Math.max(0, waitTime)));
        return tryTake(leased(leaseTime, unit).waitFor(wait), Acquisition::awaitGrant);
    }

    private LockOptions leased(long leaseTime, TimeUnit unit) {
        return leaseTime <= 0 ? options : options.ttl(Duration.ofNanos(unit.toNanos(leaseTime))).renew(false);
    }

    private interface Waiter<E extends Exception> {
        Channel.Reply await(Acquisition request) throws E;
    }

    private <E extends Exception> boolean tryTake(LockOptions wanted, Waiter<E> waiter) throws E {
        if (isUpgrade()) return false;
        try {
            take(wanted, waiter);
            return true;
        } catch (LockNotGrantedException refusal) {
            // False would say that somebody else does the work, while the server grants the lock to nobody.
            if (refusal.getCause() instanceof LockException error) throw error;
            return false;
        }
    }

    private <E extends Exception> void take(LockOptions wanted, Waiter<E> waiter) throws E {
        if (isUpgrade()) throw new IllegalMonitorStateException("first release the read lock of " + key);
        Hold hold = holds.get(key);
        if (hold != null) hold.lease.cover(wanted);
        if (hold == null || !hold.lease.isHeld()) {
            var request = new Acquisition(link, key, Origin.newOwner(), wanted);
            hold = holds.add(key, new Lease(request, waiter.await(request)));
        }
        if (shared) hold.reads++;
        else hold.writes++;
    }

    private boolean isUpgrade() {
        Hold hold = holds.get(key);
        return !shared && hold != null && hold.writes == 0 && hold.lease.isHeld();
    }

    /** Gives one hold back. Throws a {@link LockLostException} if the lock was lost; see {@link Lease#close}. */
    @Override
    public void unlock() {
        Hold hold = ownHold();
        if (shared) hold.reads--;
        else hold.writes--;
        if (hold.reads + hold.writes == 0) {
            holds.remove(key);
            hold.lease.close();
            return;
        }
        if (!shared && hold.writes == 0 && hold.lease.isHeld()) {
            if (ask("LOCK.DOWNGRADE", key, hold.lease.owner()) == null) hold.lease.term.lose(Lease.NOT_HELD);
        }
        hold.lease.check();
    }

    /** The lease of this thread, for {@link Lease#onLost}, {@link Lease#check} and {@link Lease#guarded}. */
    public Lease lease() {
        return ownHold().lease;
    }

    /** The fencing token of this thread's grant. */
    public long fence() {
        return lease().fence();
    }

    private Hold ownHold() {
        Hold hold = holds.get(key);
        if (hold != null && count(hold) > 0) return hold;
        throw new IllegalMonitorStateException("this thread does not hold " + key);
    }

    private int count(Hold hold) {
        return shared ? hold.reads : hold.writes;
    }

    /** How many holds this thread has; 0 after a loss. It does not ask the server. */
    public int getHoldCount() {
        Hold hold = holds.get(key);
        return hold != null && hold.lease.isHeld() ? count(hold) : 0;
    }

    /** False after a loss. It does not ask the server. */
    public boolean isHeldByCurrentThread() {
        return getHoldCount() > 0;
    }

    /** The rest of the lease in milliseconds; -2 if the lock is free. The holder does not ask the server. */
    public long remainTimeToLive() {
        return isHeldByCurrentThread() ? lease().remaining().toMillis() : (Long) ask("PTTL", key);
    }

    /** Asks the server whether anybody holds the lock in this mode. */
    public boolean isLocked() {
        var modes = shared ? Set.of("shared") : Set.of("exclusive", "foreign");
        return ask("LOCK.INFO", key) instanceof List<?> info && modes.contains(info.get(info.indexOf("mode") + 1));
    }

    /** Takes the lock away from all holders, readers and writers. False if there were none. */
    public boolean forceUnlock() {
        List<Lease> leases = holds.leases(key);
        boolean wasHeld = (Long) ask("LOCK.BREAK", key) > 0;
        leases.forEach(lease -> lease.term.lose("forceUnlock() took it away"));
        return wasHeld;
    }

    /** The key. */
    public String getName() {
        return key;
    }

    /** Conditions are not supported. */
    @Override
    public Condition newCondition() {
        throw new UnsupportedOperationException("a ServerLock has no conditions");
    }

    private @Nullable Object ask(String... command) {
        return Tasks.join(link.ask(command)).value();
    }
}
