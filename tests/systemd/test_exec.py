"""A unit that runs its job with `redislock exec`."""

import manual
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


def test_systemctl_stop_keeps_the_lock_until_the_program_has_ended(hosts: list[Host]) -> None:
    host = hosts[0]
    events = host.file("/root/events")

    manual.install_package(host)
    host.append(manual.server_file(host), "loadmodule /usr/lib/redis/modules/libredislock.so\n")
    host.append("/etc/systemd/system/job.service", UNIT)
    host.append("/root/program", PROGRAM)

    host.run(f"systemctl daemon-reload; systemctl start {host.family}-server; systemctl start job")
    eventually("the job runs", events.exists)

    host.run(f"""
        redislock exec --key job --wait 2m sh -c 'echo rival >>/root/events' &
        until {host.family}-cli INFO lock | grep --quiet ^lock_waiters:1; do sleep 0.1; done

        systemctl stop job
        wait $!
    """)

    assert events.read_text().split() == ["started", "stopped", "rival"]
    assert host.run("systemctl show --property Result --value job") == "success"
