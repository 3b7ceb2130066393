"""play.py SCENE FOLDER: plays one scene. test_scenes.py starts it in namespaces of its own."""

import logging
import os
import sys
import threading
import traceback
from pathlib import Path
from typing import NoReturn

from installation import Installation
from scenes import SCENES
from standin.system import run

from kit.paths import TARGET

LOGS = TARGET / "scenes"
LONGEST_SCENE = 900


def play(name: str, folder: Path) -> NoReturn:
    """Plays a scene in this process. An error in any thread ends it."""
    assert os.getpid() == 2, "a scene needs namespaces of its own"
    os.setsid()

    def end(error: BaseException | None) -> NoReturn:
        logs = [f"--- {log.name}\n{log.read_text(errors='replace')}" for log in sorted(folder.glob("*.log"))]
        (LOGS / f"{name}.pods").write_text("".join(logs))

        if error:
            traceback.print_exception(error)
        os._exit(1 if error else 0)

    threading.excepthook = lambda failure: end(failure.exc_value)
    threading.Timer(LONGEST_SCENE, end, [TimeoutError("the scene does not end")]).start()
    logging.basicConfig(format="%(asctime)s %(message)s", datefmt="%H:%M:%S")
    os.umask(0o022)
    run("mount", "-t", "tmpfs", "none", folder)

    try:
        site = Installation(folder)
        site.use_current_files()
        SCENES[name](site)

        # A scene that expects a loss has counted it.
        if site.writer:
            assert site.count_lost_writes() == 0, "another application has lost acknowledged writes"
    except BaseException as error:
        end(error)

    end(None)


if __name__ == "__main__":
    name, folder = sys.argv[1:]
    play(name, Path(folder))
