"""The length of a pipeline follows the measured speed of its connection."""

from collections import deque
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

from redislock._holding.pipelines import Pipelines
from redislock._runtimes.thread_runtime import run
from redislock._runtimes.threads import scheduler_of_process


def test_a_pipeline_at_most_doubles_and_opens_no_connection_meanwhile() -> None:
    """Replies that arrive together look like a fast connection, even if each has waited for distant replicas."""
    server = SimpleNamespace(runtime=scheduler_of_process(), _variables={})
    queue = deque(SimpleNamespace(pace=1.0) for _ in range(764))
    connect = AsyncMock()
    send = AsyncMock(return_value=0.0)

    run(Pipelines(server, queue, is_due=lambda _: True, connect=connect, send=send, warn=Mock()).run())

    assert [len(call.args[1]) for call in send.await_args_list] == [4, 8, 16, 32, 64, 128, 256, 256]
    assert connect.await_count == 1
