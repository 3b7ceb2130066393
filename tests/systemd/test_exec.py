"""A unit that runs its job with `redislock exec`."""

from pathlib import Path

import manual
import pytest
from group import eventually
from hosts import Host

UNIT = """
[Service]
WorkingDirectory=/root
ExecStart=/usr/bin/redislock exec --key job sh -c 'sh program; true'
"""

PROGRAM = """
trap 'trap "" TERM; sleep 2; echo stopped >>events; exit' TERM
echo started >>events
while :; do sleep 0.1; done
"""
"""It needs two seconds to shut down, while the script that runs it dies at once."""

COUNTING_PROGRAM = """
trap 'echo SIGTERM >>events' TERM
echo started >>events
until grep --quiet SIGTERM events; do sleep 0.1; done
sleep 2
echo stopped >>events
"""
"""It records each SIGTERM, also during its shutdown."""


def start_job(host: Host, unit: str, program: str) -> Path:
    """Starts the server and the unit `job`. Returns the file in which the program records its events."""
    events = host.file("/root/events")

    manual.install_package(host)
    host.append(manual.server_file(host), "loadmodule /usr/lib/redis/modules/libredislock.so\n")
    host.append("/etc/systemd/system/job.service", unit)
    host.append("/root/program", program)

    host.run(f"systemctl daemon-reload; systemctl start {host.family}-server; systemctl start job")
    eventually("the job runs", events.exists)

    return events


def test_systemctl_stop_keeps_the_lock_until_the_program_has_ended(hosts: list[Host]) -> None:
    host = hosts[0]
    events = start_job(host, UNIT, PROGRAM)

    host.run(f"""
        redislock exec --key job --wait 2m sh -c 'echo rival >>/root/events' &
        until {host.family}-cli INFO lock | grep --quiet ^lock_waiters:1; do sleep 0.1; done

        systemctl stop job
        wait $!
    """)

    assert events.read_text().split() == ["started", "stopped", "rival"]
    assert host.run("systemctl show --property Result --value job") == "success"


@pytest.mark.parametrize("kill_mode", ["control-group", "mixed"])
def test_a_stop_causes_a_single_sigterm(hosts: list[Host], kill_mode: str) -> None:
    host = hosts[0]
    events = start_job(host, f"{UNIT}KillMode={kill_mode}\n", COUNTING_PROGRAM)

    host.run("systemctl stop job")

    assert events.read_text().split() == ["started", "SIGTERM", "stopped"]
    assert host.run("systemctl show --property Result --value job") == "success"
