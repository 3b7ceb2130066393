"""The application code of the README and the tutorial runs as it stands there."""

import re
import sys

import pytest
import redis
from conftest import output, port_of, start

from kit.paths import ROOT


def run_example(page: str, client: redis.Redis) -> str:
    """Runs the page's only Python program on this client's server, and returns what it printed."""
    [code] = re.findall(r"```python\n(.*?)```", (ROOT / page).read_text(), re.DOTALL)
    assert "Redis()" in code
    code = code.replace("Redis()", f"Redis(port={port_of(client)})")

    return output(start([sys.executable, "-c", code], client))


@pytest.mark.parametrize("readme", ["README.md", "README.zh-CN.md"])
def test_the_first_example_takes_and_releases_a_lock(readme: str, mixed_first: redis.Redis) -> None:
    # A reader's server may have the order itself.
    mixed_first.set("order:42", "paid")

    printed = run_example(readme, mixed_first)

    assert printed.split()[-1] == str(mixed_first.info("lock")["lock_last_fence"])
    assert not mixed_first.exists("lock:order:42")


@pytest.mark.parametrize(
    ("page", "stock", "answers"),
    [
        ("docs/tutorial.md", "tutorial:lamps", {"the lamp is yours", "sold out"}),
        ("docs/tutorial.zh-CN.md", "tutorial:stock", {"购买成功", "已售罄"}),
    ],
)
def test_the_shop_sells_its_last_item_once(page: str, stock: str, answers: set[str], mixed_first: redis.Redis) -> None:
    printed = run_example(page, mixed_first)

    assert {line.partition(": ")[2] for line in printed.splitlines()} == answers
    assert mixed_first.get(stock) == "0"
