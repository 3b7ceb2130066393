import java.time.Duration
import java.util.concurrent.locks.LockSupport
import java.util.function.Function
import kotlinx.coroutines.*
import redislock.*

fun checkAll(locks: Locks, server: Function<String, Any>) = runBlocking {
    val owner = locks.withLock("k", locks.options().label("kotlin")) { it.owner() }
    check(owner.endsWith(" kotlin"))

    aLossCancelsTheWork(locks)
    endsOnlyAfterTheRelease(locks, server) { error("of the work") }
    endsOnlyAfterTheRelease(locks, server) { caller -> caller.cancel() }
    cancelAtAnyMoment(locks)
}

private suspend fun aLossCancelsTheWork(locks: Locks) {
    val brief = locks.options().maxHold(Duration.ofMillis(200))
    val outcome = runCatching {
        locks.withLock("k", brief) { awaitCancellation() }
    }
    check(outcome.exceptionOrNull() is LockLostException) { outcome }
}

private suspend fun endsOnlyAfterTheRelease(locks: Locks, server: Function<String, Any>, end: (Job) -> Unit) {
    val caller = Job()
    val outcome = runCatching {
        withContext(caller) {
            locks.withLock("k") {
                server.apply("CLIENT PAUSE 500 WRITE")
                end(caller)
                awaitCancellation()
            }
        }
    }

    check(caller.isCancelled || outcome.exceptionOrNull()?.message == "of the work") { outcome }
    check(server.apply("EXISTS k") == 0L) { "the call has ended before its release" }
}

/** KotlinTest checks that no lock is left. */
private suspend fun cancelAtAnyMoment(locks: Locks) = coroutineScope {
    repeat(300) { round ->
        val call = launch(Dispatchers.Default) {
            locks.withLock("k$round") { awaitCancellation() }
        }
        LockSupport.parkNanos(round * 5000L)
        call.cancelAndJoin()
    }
}
