"""The ACL users and permissions that docs/access.md prints."""

import re
from dataclasses import dataclass

from .paths import ROOT

PAGE = ROOT / "docs/access.md"


@dataclass(frozen=True)
class User:
    """A user of the manual. `line` is for the configuration file of a server or a Sentinel."""

    name: str
    password: str
    line: str

    @property
    def login(self) -> str:
        """The name and the password, as in a URL."""
        return f"{self.name}:{self.password}"


def printed_user(name: str) -> User:
    """Reads the line that defines this user."""
    found = re.search(rf"^user {name} on >(?P<password>\S+) .*$", PAGE.read_text(), re.MULTILINE)
    assert found, f"docs/access.md defines no user {name}"

    return User(name, found["password"], found.group())


def printed_permissions(use: str) -> list[str]:
    """Reads the ACL rules in the row of a table whose second column has this text."""
    [cell] = re.findall(rf"^\| .*? \| {re.escape(use)} \| (.*) \|$", PAGE.read_text(), re.MULTILINE)
    rules = " ".join(re.findall(r"`([+~].*?)`", cell))

    return rules.replace("\\|", "|").split()
