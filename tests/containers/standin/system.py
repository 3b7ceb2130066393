"""Commands, threads and the log of events."""

import subprocess
import threading
import time
from collections.abc import Callable


def run(*command: object, text: str = "") -> None:
    """Runs a command that must succeed, with this text as its input."""
    subprocess.run([str(word) for word in command], input=text, text=True, check=True)


def in_background(work: Callable[..., object], *arguments: object) -> threading.Thread:
    thread = threading.Thread(target=work, args=arguments, daemon=True)
    thread.start()
    return thread


def note(event: str) -> None:
    print(f"{time.strftime('%H:%M:%S')} {event}\n", end="", flush=True)
