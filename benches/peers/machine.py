"""On what was measured, and which versions."""

import json
import os
import platform
import re
import subprocess
from collections.abc import Callable
from datetime import date
from importlib.metadata import version
from pathlib import Path

from servers import DEBIAN, NODE, PACKAGES, REDIS

from kit.paths import ROOT


def machine():
    processor = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    return {
        "date": date.today().isoformat(),
        "processor": processor[1].strip() if processor else platform.machine(),
        "cores": os.cpu_count(),
        "memory": round(memory),
        "system": platform.freedesktop_os_release()["PRETTY_NAME"],
        "kernel": platform.release().partition("-")[0],
    }


def said_by(*command: str | Path) -> str:
    return re.findall(r"\d+\.\d+(?:\.\d+)?", subprocess.check_output(command, text=True))[0]


def in_node(package: str) -> str:
    return json.loads((NODE / f"node_modules/{package}/package.json").read_text())["version"].lstrip("v")


def in_rust(crate: str) -> str:
    return re.findall(rf'name = "{crate}"\nversion = "(.*)"', (ROOT / "Cargo.lock").read_text())[0]


def in_go(module: str) -> str:
    return re.findall(rf"/{module}(?:/v\d+)? v(\S+)", (ROOT / "benches/peers/go/go.mod").read_text())[0]


def in_php(expression: str) -> str:
    return said_by("php", "-r", f"require 'Illuminate/autoload.php'; echo {expression};")


VERSIONS: dict[str, Callable[[], dict[str, str]]] = {
    "rust": lambda: {"rslock": in_rust("rslock")},
    "python": lambda: {
        "Python": platform.python_version(),
        "redis-py": version("redis"),
        "python-redis-lock": version("python-redis-lock"),
    },
    "node": lambda: {
        "Node.js": said_by("node", "--version"),
        "ioredis": in_node("ioredis"),
        "redis-semaphore": in_node("redis-semaphore"),
        "node-redlock": in_node("redlock"),
    },
    "go": lambda: {
        "Go": said_by("go", "version"),
        **{module: in_go(module) for module in ("go-redis", "bsm/redislock", "redsync", "rueidis")},
    },
    "java": lambda: json.loads((PACKAGES / "java/versions.json").read_text()),
    "php": lambda: {
        "PHP": in_php("PHP_VERSION"),
        "phpredis": in_php("phpversion('redis')"),
        "Laravel": in_php(r"Illuminate\Foundation\Application::VERSION"),
    },
    "debian": lambda: {
        "PostgreSQL": said_by(next(DEBIAN.glob("usr/lib/postgresql/*/bin/postgres")), "--version"),
        "psycopg": version("psycopg"),
        "etcd": said_by(DEBIAN / "usr/bin/etcd", "--version"),
    },
    "delay": dict,
    "growth": dict,
    "valgrind": dict,
}


def versions(needs: list[str]) -> dict[str, str]:
    brand = subprocess.check_output([REDIS, "--version"], text=True).split()[0]
    found = {brand: said_by(REDIS, "--version"), "redislock": in_rust("redislock")}
    for need in needs:
        found |= VERSIONS[need]()
    return found
