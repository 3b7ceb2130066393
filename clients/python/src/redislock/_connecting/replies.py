"""Checks replies against the shapes that the commands promise.

A connection inside MULTI answers `QUEUED`, and a hook may return anything. Neither is a grant, a refusal or a loss.
"""

from typing import Any, NoReturn, TypeGuard

from .client_library import USE_THE_DOUBLE, is_mock
from .link import Link


def is_token(reply: object) -> TypeGuard[int]:
    """Whether a reply is a fencing token."""
    return type(reply) is int and reply > 0


def reject(link: Link, command: str, reply: object) -> NoReturn:
    """Raises the library's error for a reply that the command never gives."""
    problem = f"Unexpected reply to {command} for the lock {link.name!r}: {reply!r:.200}"
    raise link.errors.InvalidResponse(f"{problem}. {USE_THE_DOUBLE}" if is_mock(reply) else problem)


def integer_of(link: Link, command: str, reply: object) -> int:
    """The reply to a command that always answers with an integer."""
    if type(reply) is not int:
        reject(link, command, reply)
    return reply


def fence_of_grant(command: str, reply: Any) -> int:
    """The token in a grant, or 0 for any other reply. LOCK.REENTER replies with the number of holds before it."""
    if command != "LOCK.REENTER":
        return reply if is_token(reply) else 0

    match reply:
        case [holds, fence] if is_token(holds) and is_token(fence):
            return fence
    return 0


def confirms(link: Link, command: str, reply: Any, fence: int) -> bool:
    """Whether the reply to a renewal, a release or LOCK.FENCE says that the owner held each key.

    A token below `fence` is that of an earlier grant, so the server has lost the later one.
    """
    if command == "LOCK.RELEASE" and type(reply) is int and reply == 0:
        return True

    is_for_all_keys = command.startswith("LOCK.M")
    if is_for_all_keys and not (isinstance(reply, list) and len(reply) == len(link.keys)):
        reject(link, command, reply)

    # A release replies with the number of holds that are left.
    is_release = command.endswith("RELEASE")
    held = True
    for number in reply if is_for_all_keys else [reply]:
        if number is None:
            held = False
        elif type(number) is not int or number < (0 if is_release else 1):
            reject(link, command, reply)
        elif not is_release and number < fence:
            held = False
    return held
