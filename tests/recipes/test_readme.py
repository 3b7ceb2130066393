"""The application code on the first screen of the README runs as it stands there."""

import re
import sys

import pytest
import redis
from conftest import output, port_of, start

from kit.paths import ROOT


@pytest.mark.parametrize("readme", ["README.md", "README.zh-CN.md"])
def test_the_first_example_takes_and_releases_a_lock(readme: str, mixed_first: redis.Redis) -> None:
    [code] = re.findall(r"```python\n(.*?)```", (ROOT / readme).read_text(), re.DOTALL)
    assert "Redis()" in code
    code = code.replace("Redis()", f"Redis(port={port_of(mixed_first)})")

    printed = output(start([sys.executable, "-c", code], mixed_first))

    assert printed.split()[-1] == str(mixed_first.info("lock")["lock_last_fence"])
    assert not mixed_first.exists("order:42")
