"""What docs/libraries.md says about OpenResty, with its Lua module and Redis client in Debian's nginx."""

import os
import re
import socket
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kit.paths import ROOT, TARGET
from kit.ports import free_port
from kit.server import Server
from kit.waiting import until

PAGE = (ROOT / "docs/libraries.md").read_text()
[IS_TOKEN] = re.findall(r"```lua\n(.*?)```", PAGE, re.DOTALL)
[FORMAT] = re.findall(r"`(string\.format.*?)`", PAGE)

# Where get-nginx.sh has unpacked the packages.
NGINX = TARGET / "nginx"

# Without a master process, there is only one process to end. Paths are relative to the test's folder.
CONFIGURATION = """
    load_module {nginx}/usr/lib/nginx/modules/ndk_http_module.so;
    load_module {nginx}/usr/lib/nginx/modules/ngx_http_lua_module.so;
    daemon off;
    master_process off;
    pid pid;
    events {{}}

    http {{
        access_log off;
        client_body_temp_path temp;
        fastcgi_temp_path temp;
        proxy_temp_path temp;
        scgi_temp_path temp;
        uwsgi_temp_path temp;
        lua_package_path "{nginx}/usr/share/lua/5.1/?.lua";

        server {{
            listen 127.0.0.1:{port};
            location / {{ content_by_lua_file program.lua; }}
        }}
    }}
"""

# Debian has renamed the module `resty.redis`.
PRELUDE = """
    local redis = require("nginx.redis"):new()
    assert(redis:connect("127.0.0.1", {port}))
    redis:set_timeout(60000)

    local function call(command, ...)
      return redis[command](redis, ...)
    end
"""

Lua = Callable[[str], str]


@pytest.fixture
def server() -> Iterator[Server]:
    with Server() as server:
        yield server


@pytest.fixture
def lua(server: Server, tmp_path: Path) -> Iterator[Lua]:
    """Runs one program after the page's function, in a request to nginx, and returns what it has printed."""
    port = free_port()
    (tmp_path / "nginx.conf").write_text(CONFIGURATION.format(nginx=NGINX, port=port))

    libraries = [*NGINX.glob("lib/*-linux-*"), *NGINX.glob("usr/lib/*-linux-*")]
    environment = os.environ | {"LD_LIBRARY_PATH": ":".join(map(str, libraries))}
    command: list[str | Path] = [NGINX / "usr/sbin/nginx", "-p", tmp_path, "-c", "nginx.conf", "-e", "stderr"]

    def is_listening() -> bool:
        assert nginx.poll() is None

        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def run(program: str) -> str:
        (tmp_path / "program.lua").write_text(PRELUDE.format(port=server.port) + IS_TOKEN + program)

        with closing(HTTPConnection("127.0.0.1", port, timeout=120)) as connection:
            connection.request("GET", "/")
            return connection.getresponse().read().decode()

    with subprocess.Popen(command, env=environment) as nginx:
        try:
            until(is_listening, "nginx listens")
            yield run
        finally:
            nginx.kill()


@pytest.mark.parametrize(
    ("trouble", "verdicts"),
    [
        pytest.param("", "not nil: true, true: true, token: true", id="held"),
        pytest.param('redis:del("job")', "not nil: true, true: true, token: false", id="Null"),
        pytest.param('redis:set("job", "text")', "not nil: true, true: false, token: false", id="error"),
    ],
)
def test_only_the_check_of_the_page_notices_each_failed_renewal(lua: Lua, trouble: str, verdicts: str) -> None:
    program = f"""
        local grant = call("LOCK.REENTER", "job", "anna", 600000, "HOLD", 1)
        assert(is_token(grant[2]))
        {trouble}

        local reply = call("LOCK.RENEW", "job", "anna", 600000)
        ngx.print("not nil: ", reply ~= nil, ", true: ", not not reply, ", token: ", is_token(reply))
    """

    assert lua(program) == verdicts


def test_a_refusal_is_true_but_no_token(lua: Lua, server: Server) -> None:
    server.call("LOCK.ACQUIRE", "job", "ben", 600_000)
    program = """
        local reply = call("LOCK.ACQUIRE", "job", "anna", 600000)
        ngx.print("true: ", not not reply, ", token: ", is_token(reply))
    """

    assert lua(program) == "true: true, token: false"


def test_a_token_keeps_its_digits_only_if_it_is_formatted(lua: Lua, server: Server) -> None:
    lua(f"""
        local token = call("LOCK.ACQUIRE", "job", "anna", 600000)
        redis:mset("plain", token, "formatted", {FORMAT})
    """)

    assert server.call("GET", "formatted") == str(server.call("LOCK.FENCE", "job", "anna", 0))
    assert re.fullmatch(r"\d\.\d{1,13}e\+15", server.call("GET", "plain"))
