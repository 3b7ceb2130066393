"""Keeps a client's passwords out of the package's texts.

Some versions of redis-py print all settings in the `repr` of a client, and put that into errors. The shape of those
texts differs between versions, so this looks for the passwords themselves.
"""

import re
from typing import Any

from .client_settings import all_settings_of

# A credential provider may show its password when it is printed, as a dataclass does.
SECRET_SETTINGS = ("password", "ssl_password", "credential_provider")


def without_passwords(text: str, client: Any) -> str:
    """Replaces each password of the client and of its Sentinels with `***`."""
    spellings = {spelling for secret in _secrets_of(client) for spelling in _spellings_of(secret)}

    # One password may contain another.
    for spelling in sorted(spellings, key=len, reverse=True):
        text = re.sub(_pattern_of(spelling), "***", text)

    return text


def _pattern_of(spelling: str) -> str:
    """A password such as `redis` is also a part of names and addresses. A gap in those would give it away."""
    if spelling.isalpha():
        return rf"(?<![\w.-]){spelling}(?![.:-]?\w)"
    return re.escape(spelling)


def _secrets_of(client: Any) -> list[object]:
    return [settings[name] for settings in all_settings_of(client) for name in SECRET_SETTINGS if settings.get(name)]


def _spellings_of(secret: object) -> list[str]:
    """`repr` escapes backslashes, quotes and some other characters."""
    if isinstance(secret, bytes):
        return [secret.decode(errors="replace"), repr(secret)[2:-1]]
    if isinstance(secret, str):
        return [secret, repr(secret)[1:-1]]
    return [str(secret), repr(secret)]
