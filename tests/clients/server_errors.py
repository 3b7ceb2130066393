"""Errors of the server that a client must explain, or must recognize in more than one wording."""

import itertools
from asyncio import sleep

from registry import rule
from stage import LONG, Stage

from kit.aio import ask
from kit.resp import ServerError

DEFAULT_MAX_TTL = 86_400_000
TOO_MANY_CLIENTS = {
    "single": "ERR max number of clients reached",
    "cluster": "ERR max number of clients + cluster connections reached",
}


def assert_names_the_cause(answer: str, key: str) -> None:
    for words in ("WRONGTYPE", key, "its own key"):
        assert words in answer, f"the error lacks `{words}`: {answer}"


@rule(5, "one-key", "two-keys")
async def a_key_with_other_data_ends_the_request(s: Stage, keys: str) -> None:
    further = [f"also={s.second_key}"] if keys == "two-keys" else []
    data_key = s.second_key if further else s.key
    await ask(s.network.server, "SET", data_key, "text")

    for wait in (0, LONG):
        assert_names_the_cause(await s.acquire(*further, wait=wait).answers("error"), data_key)

    assert await ask(s.network.server, "GET", data_key) == "text"
    assert not further or not await s.holders(), "the client holds the other key"


@rule(5)
async def a_key_with_other_data_ends_a_wait(s: Stage) -> None:
    lock = await s.waiting()
    await s.ask("SET", "text")

    assert_names_the_cause(await lock.answers("error"), s.key)
    assert await s.ask("GET") == "text"


@rule(5, *TOO_MANY_CLIENTS)
async def a_request_outlasts_too_many_clients(s: Stage, server: str) -> None:
    # A Redis library may send a command again by itself, a few times.
    refusals = s.network.replies["TAKE"] = [f'{{err = "{TOO_MANY_CLIENTS[server]}"}}'] * 5

    await s.holds_and_releases(s.acquire())
    assert not refusals


@rule(5)
async def a_ttl_above_the_limit_of_the_server_names_the_setting(s: Stage) -> None:
    too_long = 2 * DEFAULT_MAX_TTL
    kinds = ["", "session", "renew", "renew session"] if s.supported("background") else ["", "session"]

    for kind, wait in itertools.product(kinds, [0, LONG]):
        answer = await s.order("acquire", s.port, s.key, too_long, wait, *kind.split()).answers("error")
        assert "max-ttl" in answer, answer
        await s.is_free()

    lock = await s.holding("resizable", ttl=DEFAULT_MAX_TTL)
    answer = await s.order("renew", lock, too_long).answers("error")
    assert "max-ttl" in answer, answer
    await s.holds_and_releases(lock)


async def error_of(server: int, *command: object) -> str:
    """The module's own words for an error, as an expression in Lua."""
    try:
        reply = await ask(server, *command)
    except ServerError as error:
        return f"{{err = [[{error}]]}}"

    raise AssertionError(f"expected an error, got {reply}")


def assert_asks_for_no_command(answer: str) -> None:
    for advice in ("LOCK.NEXT NEW", "RECLAIM"):
        assert advice not in answer, f"the error asks for a command that the library sends itself: {answer}"


@rule(5, "VIA", "READ")
async def the_error_of_a_wait_asks_for_no_mailbox(s: Stage, request: str) -> None:
    await s.rival_takes()
    s.network.replies[request] = [await error_of(s.network.server, "LOCK.NEXT", "unknown", 0)] * 10_000

    # The error arrives when the wait is over, so no retry hides it.
    caught = s.network.hold("replies", request)
    lock = s.acquire(wait=2000)
    link = await lock.reaches(caught)
    await sleep(2)
    link.resume()

    assert_asks_for_no_command(await lock.answers("error", "refused"))
