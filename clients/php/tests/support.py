"""PHP processes, and groups of servers."""

import json
import re
import select
import subprocess
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import Any

from kit.resp import ServerError
from kit.server import Server
from kit.waiting import until

HERE = Path(__file__).resolve().parent
README = (HERE.parent / "README.md").read_text()
LIBRARIES = ["phpredis", "predis"]


def readme_blocks(language: str) -> list[str]:
    return re.findall(rf"```{language}\n(.*?)```", README, re.DOTALL)


def readme_block(word: str) -> str:
    """The one example in PHP that has this word."""
    (block,) = [block for block in readme_blocks("php") if word in block]
    return block


class Worker:
    """An application process, which runs the code that it is sent."""

    def __init__(self, stack: ExitStack, php: str) -> None:
        command = [php, "-d", "display_errors=stderr", str(HERE / "worker.php")]
        self.process = stack.enter_context(
            subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        stack.callback(self.process.kill)

    def send(self, code: str) -> None:
        print(json.dumps(code), file=self.process.stdin, flush=True)

    def answer(self) -> dict[str, Any]:
        assert select.select([self.process.stdout], [], [], 120)[0], "the worker does not answer"
        return json.loads(self.process.stdout.readline())

    def value(self) -> Any:
        answer = self.answer()
        assert "value" in answer, answer["error"]
        return answer["value"]

    def run(self, code: str) -> Any:
        self.send(code)
        return self.value()

    def define(self, **variables: object) -> None:
        self.run(f"extract(json_decode(hex2bin('{json.dumps(variables).encode().hex()}'), true))")

    def boot(self, redis: dict[str, Any], **store: object) -> Worker:
        """Makes Laravel's `$cache`, and on its connection `$locks` and Symfony's `$factory`."""
        self.define(redis=redis, store=store)
        self.run(r"""
            $cache = Redislock\Tests\LaravelApp::boot($redis, $store)['cache'];
            $locks = $cache->getStore()->locks();
            $factory = new Symfony\Component\Lock\LockFactory(new Redislock\Symfony\Store($locks, 30))
        """)
        return self

    def boot_symfony(self, folder: Path, url: str, yaml: str = "") -> Worker:
        """Makes Symfony's `$app`, and takes `$factory` from it."""
        self.define(folder=str(folder), url=url, yaml=yaml)
        self.run(r"chdir($folder); $app = new Redislock\Tests\SymfonyApp($url, $yaml); $factory = $app->get('factory')")
        return self


def address_of(server: Server) -> dict[str, Any]:
    return {"host": server.host, "port": server.port}


def start_group(stack: ExitStack, replicas: int) -> list[Server]:
    """A primary that grants, and its replicas."""
    settings = ["replicas", replicas, "quarantine-time", 600_000]
    primary = stack.enter_context(Server(settings=settings))
    follows = f"replicaof {primary.host} {primary.port}"
    others = [stack.enter_context(Server(settings=settings, config=follows)) for _ in range(replicas)]

    end_quarantine(primary, replicas)
    return [primary, *others]


def end_quarantine(primary: Server, replicas: int) -> None:
    def grants() -> bool:
        with suppress(ServerError):
            primary.call("LOCK.QUARANTINE", "END")
        return not refusal(primary)

    until(lambda: primary.call("INFO", "replication").count("state=online") == replicas, pause=0.1)
    until(grants, pause=0.1)


def refusal(server: Server) -> str:
    """The code of the error that a request gets, if any."""
    try:
        server.call("LOCK.REENTER", "{a}probe", "test", 5000)
    except ServerError as error:
        return str(error).split()[0]
    except ConnectionError:
        # Sentinel closes the connections of a server whose role it changes.
        return "closed"
    return ""
