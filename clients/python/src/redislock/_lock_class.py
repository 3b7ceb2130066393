"""Creates a lock of the class that a program has given to `lock()` as its `lock_class`.

redis-py passes the arguments by name. But a class that was written for this package may take them by position, under
names of its own or as `*args`. So a class gets them by position if it can take them in redis-py's order.
"""

from collections.abc import Callable, Mapping
from inspect import Parameter
from typing import Any

from ._connecting.client_library import parameters_of

# The locks of redis-py 5.2 and of valkey-py 6 lack this argument, and behave as if it were true.
_NEWEST_ARGUMENT = "raise_on_release_error"


def create_lock[L](
    lock_class: Callable[..., L], client: Any, name: Any, arguments: dict[str, Any], options: dict[str, Any]
) -> L:
    """`arguments` are those of redis-py's lock, in its order. `options` are the further ones, which go by name."""
    parameters = _parameters_of_class(lock_class)
    by_name = arguments | options

    if not _fits_by_position(parameters, list(arguments)):
        return _create_by_name(lock_class, client, name, by_name)

    try:
        return lock_class(client, name, *arguments.values(), **options)
    except TypeError as error:
        # A class with `*args, **kwargs` may set some arguments by name, or pass them on to a lock that has fewer.
        if not _has_kind(parameters, Parameter.VAR_KEYWORD):
            raise

        try:
            return _create_by_name(lock_class, client, name, by_name)
        except (TypeError, IndexError) as error_by_name:
            # The class may need its positions. Then only the first error says what is wrong, such as a misspelt option.
            raise error from error_by_name


def _create_by_name[L](lock_class: Callable[..., L], client: Any, name: Any, by_name: dict[str, Any]) -> L:
    try:
        return lock_class(client, name, **by_name)
    except TypeError:
        # The class may lack the newest argument, or pass it on to a lock that lacks it.
        if not by_name[_NEWEST_ARGUMENT] or _NEWEST_ARGUMENT in _parameters_of_class(lock_class):
            raise

    del by_name[_NEWEST_ARGUMENT]
    return lock_class(client, name, **by_name)


def _parameters_of_class(lock_class: Callable[..., Any]) -> Mapping[str, Parameter]:
    try:
        return parameters_of(lock_class)
    except TypeError, ValueError:
        # A compiled class may have no signature, so it may take any arguments.
        return parameters_of(lambda *args, **kwargs: None)


def _fits_by_position(parameters: Mapping[str, Parameter], names: list[str]) -> bool:
    """Whether the class has a position for each argument, unless it was written for redis-py's names."""
    positional_kinds = (Parameter.POSITIONAL_ONLY, Parameter.POSITIONAL_OR_KEYWORD)
    positional = [name for name, parameter in parameters.items() if parameter.kind in positional_kinds]
    # The first two are for the client and the lock's name.
    receivers = positional[2:]

    if len(receivers) < len(names) and not _has_kind(parameters, Parameter.VAR_POSITIONAL):
        return False

    # A class with names of its own may use one of redis-py's in another sense, such as `timeout` for the wait.
    has_same_names = all(name in receivers for name in names if name != _NEWEST_ARGUMENT)
    if not has_same_names:
        return True

    has_other_order = any(name in receivers and receivers.index(name) != index for index, name in enumerate(names))
    if has_other_order:
        return False

    # A class for redis-py 5.2 may have a parameter of its own in the newest position, such as a prefix for the key.
    position = names.index(_NEWEST_ARGUMENT)
    if position >= len(receivers) or receivers[position] == _NEWEST_ARGUMENT:
        return True

    receiver = parameters[receivers[position]]

    return receiver.kind == Parameter.POSITIONAL_ONLY or _may_be_a_flag(receiver)


def _may_be_a_flag(parameter: Parameter) -> bool:
    return parameter.default is Parameter.empty or isinstance(parameter.default, bool)


def _has_kind(parameters: Mapping[str, Parameter], kind: object) -> bool:
    return any(parameter.kind == kind for parameter in parameters.values())
