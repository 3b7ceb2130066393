"""Errors of the server that a client must explain, or must recognize in more than one wording."""

from registry import rule
from stage import LONG, Stage

from kit.aio import ask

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
