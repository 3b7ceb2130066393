"""An application whose connections a test can damage."""

from contextlib import ExitStack

from support import Worker

from kit.proxy import Proxy
from kit.server import Server


class Application:
    """A worker whose `$locks` go through a proxy. It notes how each lease has ended."""

    def __init__(self, stack: ExitStack, php: str, library: str = "predis", retry_for: float = 0) -> None:
        self.server = stack.enter_context(Server())
        self.proxy = stack.enter_context(Proxy(self.server.port))
        self.worker = Worker(stack, php)
        self._events = self.server.folder / "events"

        self.worker.run(rf"""
            ini_set('error_log', '{self.server.folder}/warnings');
            $connect = fn () => Redislock\Tests\Clients::connect('{library}', [{self.proxy.port}]);
            $events = '{self._events}';
            $onEvent = fn ($outcome, $key) => file_put_contents($events, "$key $outcome->value\n", FILE_APPEND);
            $locks = new Redislock\Locks($connect, {retry_for}, $onEvent)
        """)

    def take(self, *keys: str, ttl: float = 600) -> None:
        """Each lock is then in the variable that has the name of its key."""
        for key in keys:
            assert self.worker.run(f"${key} = $locks->lock('{key}', {ttl}); return ${key}->acquire()")

    def fail_to_release(self, *keys: str) -> None:
        """The server refuses these releases, so they certainly have not run."""
        self.server.call("CONFIG", "SET", "min-replicas-to-write", 1)

        for key in keys:
            self.worker.send(f"${key}->release()")
            assert "NOREPLICAS" in self.worker.answer()["error"]

        self.server.call("CONFIG", "SET", "min-replicas-to-write", 0)

    def exit(self) -> None:
        self.worker.send("exit")
        assert self.worker.process.wait(60) == 0

    def endings(self) -> list[str]:
        return [line for line in self._events.read_text().splitlines() if not line.endswith("granted")]

    def releases_sent(self) -> int:
        return self.proxy.count(b"LOCK.RELEASE")

    def mailboxes_created(self) -> int:
        return self.proxy.count(b"\r\nNEW\r\n")
