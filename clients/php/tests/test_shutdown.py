"""The work that the package keeps for the end of the script, and what a forked child inherits."""

from contextlib import ExitStack

from application import Application

from kit.waiting import until


def test_shutdown_releases_exactly_the_sessions_that_are_left(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    app.take("plain")
    assert app.worker.run("""
        $readers = array_map(fn () => $locks->lock('k', 600, shared: true, session: true), range(0, 2));
        return $readers[0]->acquire() && $readers[1]->acquire() && $readers[2]->acquire() && $readers[1]->release()
    """)
    sent = app.releases_sent()

    app.exit()

    # The closed sockets would end these sessions, too, so only the commands show that they were released.
    assert app.releases_sent() == sent + 2
    assert app.server.call("KEYS", "*") == ["plain"]


def test_a_session_ends_after_the_applications_shutdown_functions(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    assert app.worker.run("""
        $lock = $locks->lock('k', 600, session: true);
        $isGranted = $lock->acquire();

        register_shutdown_function(function () use ($lock) {
            $wasHeld = $lock->isHeld();

            // This runs after the package's own work. Unlike isHeld(), timeLeft() does not ask the server.
            register_shutdown_function(fn () => print json_encode(['value' => [$wasHeld, $lock->timeLeft()]]));
        });

        return $isGranted
    """)

    app.exit()

    assert app.worker.value() == [True, 0]


def test_a_failure_at_shutdown_leaves_other_connections_their_releases(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    app.worker.run(r"""
        $working = $locks;
        $isBroken = false;
        $locks = new Redislock\Locks(function () use ($connect, &$isBroken) {
            return $isBroken ? throw new LogicException('the container is gone') : $connect();
        }, retryFor: 0)
    """)
    app.take("before", "after")
    app.worker.run("$locks = $working")
    app.take("healthy")

    app.fail_to_release("before", "healthy", "after")
    app.worker.run("$isBroken = true")
    app.exit()

    assert sorted(app.server.call("KEYS", "*")) == ["after", "before"]
    assert "the container is gone" in (app.server.folder / "warnings").read_text()


def test_each_session_keeps_its_connection_until_its_latest_ttl_is_over(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)

    assert app.worker.run("""
        $renewed = $locks->lock('renewed', 2, session: true);
        $renewed->acquire();
        $renewed->renew(600);

        $locks->lock('short', 2, session: true)->acquire();
        $long = $locks->lock('long', 4, session: true);
        $long->acquire();

        for ($round = 0; $round < 2; $round++) {
            usleep(2_100_000);
            $locks->holders('any');
        }

        return $renewed->isHeld()
    """)

    # The shared connection, that of the renewed session, and the one that asks.
    until(lambda: int(app.server.info()["connected_clients"]) == 3, "the connections close", 20, pause=0.1)


def test_a_child_sends_its_own_kept_release_at_its_end(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    assert app.worker.run("$session = $locks->lock('parent', 600, session: true); return $session->acquire()")

    app.proxy.answers[b"LOCK.RELEASE"] = ["{err = 'LOADING not now'}"]
    assert app.worker.run("""
        if (pcntl_fork() === 0) {
            exit($locks->lock('child', 600)->run(fn () => 0));
        }
        pcntl_wait($status);
        return $status === 0
    """)

    assert not app.proxy.answers[b"LOCK.RELEASE"]
    assert app.server.call("KEYS", "*") == ["parent"]


def test_a_child_waits_with_its_own_mailbox(stack: ExitStack, php: str) -> None:
    app = Application(stack, php)
    app.server.call("LOCK.ACQUIRE", "k", "rival", 600_000)

    app.worker.send("return $locks->lock('k')->run(fn () => true, 60)")
    until(lambda: app.server.call("LOCK.WAITERS", "k"))
    app.server.call("LOCK.RELEASE", "k", "rival")
    assert app.worker.value()

    app.server.call("LOCK.ACQUIRE", "k", "rival", 600_000)
    created = app.mailboxes_created()

    app.worker.send("""
        if (pcntl_fork() === 0) {
            exit($locks->lock('k')->run(fn () => 0, 60));
        }
        pcntl_wait($status);
        return $status === 0
    """)
    until(lambda: app.server.call("LOCK.WAITERS", "k"))
    app.server.call("LOCK.RELEASE", "k", "rival")

    assert app.worker.value()
    assert app.mailboxes_created() == created + 1
