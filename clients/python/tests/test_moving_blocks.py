"""A `with` block that ends in another thread or task releases its own lease, and no other."""

import asyncio
import contextvars
import gc
import threading
import weakref
from collections.abc import AsyncGenerator, Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, contextmanager
from typing import Annotated, Any

import pytest
from redis.exceptions import LockError, LockNotOwnedError
from servers import Server

import redislock

KEY = "orders:42"

# Makes a call in one particular thread, and returns its result.
Worker = Callable[..., Any]


@pytest.fixture(params=["the thread's context", "a copied context"])
def workers(request: pytest.FixtureRequest) -> Iterator[tuple[Worker, Worker]]:
    """Two threads of a pool. FastAPI gives each job a copy of the request's context, and a plain pool does not."""

    def worker_of(thread: ThreadPoolExecutor) -> Worker:
        def run(*call: Any) -> Any:
            if request.param == "a copied context":
                call = (contextvars.copy_context().run, *call)
            return thread.submit(*call).result()

        return run

    with ThreadPoolExecutor(1) as first, ThreadPoolExecutor(1) as second:
        yield worker_of(first), worker_of(second)


def plain_block(lock: Any) -> Generator[int]:
    with lock:
        yield lock.fence


def stacked_block(lock: Any) -> Generator[int]:
    with ExitStack() as stack:
        yield stack.enter_context(lock).fence


def closed_block(lock: Any) -> Generator[int]:
    stack = ExitStack()
    yield stack.enter_context(lock).fence
    stack.close()


def finish(block: Generator[int]) -> None:
    assert next(block, None) is None


def fences(server: Server) -> list[object]:
    return [holder["fence"] for holder in server.holders(KEY)]


@pytest.mark.parametrize("options", [{}, {"timeout": 600}, {"reentrant": True}], ids=str)
@pytest.mark.parametrize("end", [finish, lambda block: block.close()], ids=["finished", "closed"])
def test_a_block_that_ends_in_another_thread_releases_its_lock(
    one_server: Server, workers: tuple[Worker, Worker], options: dict[str, Any], end: Callable[..., None]
) -> None:
    block = plain_block(redislock.Lock(one_server.admin, KEY, **options))

    assert [workers[0](next, block)] == fences(one_server)
    workers[1](end, block)

    assert not fences(one_server)


@pytest.mark.parametrize("block", [plain_block, stacked_block, closed_block])
@pytest.mark.parametrize("thread_local", [True, False])
def test_blocks_that_share_a_semaphore_each_release_their_own_lease(
    one_server: Server, workers: tuple[Worker, Worker], block: Callable[..., Generator[int]], thread_local: bool
) -> None:
    first, second = workers
    lock = redislock.Lock(one_server.admin, KEY, limit=3, thread_local=thread_local)
    anna, ben, carl = (block(lock) for _ in range(3))

    first(next, anna)
    of_ben = first(next, ben)
    of_carl = second(next, carl)

    second(finish, anna)
    assert sorted(fences(one_server)) == [of_ben, of_carl]

    first(finish, carl)
    assert fences(one_server) == [of_ben]

    first(finish, ben)
    assert not fences(one_server)


@pytest.mark.parametrize("next_holder", ["block", "acquire"])
def test_a_lost_block_leaves_the_lease_of_the_thread_in_which_it_ends(one_server: Server, next_holder: str) -> None:
    lock = redislock.Lock(one_server.admin, KEY)
    late = plain_block(lock)

    with ThreadPoolExecutor(1) as other:
        other.submit(next, late).result()
    one_server.call("LOCK.BREAK", KEY)

    with ExitStack() as stack:
        if next_holder == "block":
            stack.enter_context(lock)
        else:
            assert lock.acquire()
            stack.callback(lock.release)

        with pytest.raises(LockNotOwnedError):
            finish(late)
        assert lock.owned()

    assert not fences(one_server)


def test_a_block_keeps_its_lease_after_its_first_thread_has_ended(one_server: Server, caplog: Any) -> None:
    block = plain_block(redislock.Lock(one_server.admin, KEY))
    thread = threading.Thread(target=next, args=[block])
    thread.start()
    thread.join()
    del thread
    gc.collect()

    finish(block)

    assert "dropped" not in caplog.text
    assert not fences(one_server)


def test_the_release_of_a_subclass_sees_the_token_of_the_block(
    one_server: Server, workers: tuple[Worker, Worker]
) -> None:
    seen = []

    class Noting(redislock.Lock):
        def release(self) -> None:
            seen.append(self.local.token.decode())
            super().release()

    block = plain_block(Noting(one_server.admin, KEY))
    workers[0](next, block)
    owner = one_server.holders(KEY)[0]["owner"]
    workers[1](finish, block)

    assert seen == [owner]
    assert not fences(one_server)


def test_the_only_block_can_be_passed_on_by_hand(one_server: Server, workers: tuple[Worker, Worker]) -> None:
    stack = ExitStack()

    workers[0](stack.enter_context, redislock.Lock(one_server.admin, KEY))
    workers[1](stack.close)

    assert not fences(one_server)


def test_of_several_blocks_that_are_passed_on_by_hand_none_is_guessed(
    one_server: Server, workers: tuple[Worker, Worker]
) -> None:
    lock = redislock.Lock(one_server.admin, KEY, timeout=600, limit=2)
    for worker in workers:
        worker(lock.__enter__)

    with pytest.raises(LockError):
        lock.__exit__(None, None, None)
    assert len(fences(one_server)) == 2


def test_a_block_that_was_released_early_leaves_the_next_lease(
    one_server: Server, workers: tuple[Worker, Worker]
) -> None:
    lock = redislock.Lock(one_server.admin, KEY)
    of_anna = ExitStack()

    def enter_and_release() -> None:
        of_anna.enter_context(lock)
        lock.release()

    workers[0](enter_and_release)

    with lock:
        with pytest.raises(LockError):
            workers[1](of_anna.close)
        assert lock.owned()


def test_a_plain_release_in_another_thread_is_still_refused(one_server: Server, workers: tuple[Worker, Worker]) -> None:
    lock = redislock.Lock(one_server.admin, KEY)

    with lock:
        with pytest.raises(LockError):
            workers[0](lock.release)
        assert lock.owned()


@pytest.mark.parametrize("first_lease", ["released", "lost"])
def test_a_block_that_acquires_again_releases_the_new_lease(one_server: Server, first_lease: str) -> None:
    lock = redislock.Lock(one_server.admin, KEY)

    with contextmanager(plain_block)(lock):
        if first_lease == "released":
            lock.release()
        else:
            one_server.call("LOCK.BREAK", KEY)
        assert lock.acquire()

    assert not fences(one_server)


def test_blocks_that_are_released_by_hand_do_not_pile_up(one_server: Server) -> None:
    lock = redislock.Lock(one_server.admin, KEY, timeout=600)
    leases = []

    for _ in range(20):
        with ExitStack() as stack:
            leases.append(weakref.ref(stack.enter_context(lock).local.lease))
            stack.pop_all()
        lock.release()

    gc.collect()
    assert sum(lease() is not None for lease in leases) <= 2


def test_an_async_generator_that_another_task_closes_leaves_the_next_lease(one_server: Server) -> None:
    async def stream(lock: Any) -> AsyncGenerator[None]:
        async with lock:
            yield

    async def main() -> None:
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            lock = client.lock(KEY)
            late = stream(lock)
            await asyncio.ensure_future(anext(late))
            one_server.call("LOCK.BREAK", KEY)

            async with lock:
                with pytest.raises(LockNotOwnedError):
                    await asyncio.ensure_future(late.aclose())
                assert await lock.owned()

    asyncio.run(main())


def test_an_async_generator_that_closes_its_stack_releases_its_own_lease(one_server: Server) -> None:
    async def stream(lock: Any) -> AsyncGenerator[None]:
        stack = AsyncExitStack()
        await stack.enter_async_context(lock)
        yield
        await stack.aclose()

    async def main() -> None:
        async with redislock.asyncio.Redis(port=one_server.port) as client:
            lock = client.lock(KEY, limit=2)
            earlier = stream(lock)
            await asyncio.ensure_future(anext(earlier))

            async with lock:
                own_fence = lock.fence
                await anext(earlier, None)
                assert fences(one_server) == [own_fence]

    asyncio.run(main())


def test_fastapi_releases_each_lock_of_a_def_dependency(one_server: Server) -> None:
    # The runs with other versions of redis-py have no frameworks.
    import fastapi

    app = fastapi.FastAPI()
    client = redislock.Redis(port=one_server.port)

    def lock_order(order: int) -> Iterator[int]:
        with client.lock(f"lock:order:{order}") as lock:
            yield lock.fence

    @app.post("/orders/{order}")
    def ship(fence: Annotated[int, fastapi.Depends(lock_order)]) -> int:
        return fence

    async def ignore(message: object) -> None:
        pass

    async def post(order: int) -> None:
        request = {"type": "http", "method": "POST", "path": f"/orders/{order}", "headers": [], "query_string": b""}
        await app(request, asyncio.Event().wait, ignore)

    async def main() -> list[BaseException | None]:
        return await asyncio.gather(*map(post, range(40)), return_exceptions=True)

    with client:
        assert asyncio.run(main()) == [None] * 40
    assert one_server.admin.dbsize() == 0
