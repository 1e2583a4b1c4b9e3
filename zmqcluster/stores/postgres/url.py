"""Connection string of a PostgreSQL store: its hosts, the parameters for libpq, and a form without secrets."""

from __future__ import annotations

import os
import re
from contextlib import suppress
from typing import NamedTuple

import psycopg
from psycopg.conninfo import conninfo_to_dict

from zmqcluster.errors import ConfigError

__all__ = ["PostgresUrl", "ServerAddress"]

CONNECT_S_MIN, CONNECT_S = 2, 10  # libpq's minimum for connect_timeout, and our default
# The kernel closes a connection whose host has acknowledged nothing for 3 s. A slow server still acknowledges.
DEFAULTS = {
    "fallback_application_name": "zmqcluster",
    "keepalives_idle": "2",
    "keepalives_interval": "1",
    "keepalives_count": "3",
    "tcp_user_timeout": "3000",
}
PRIMARY = ("", "primary", "read-write")  # values of target_session_attrs
# libpq ends the user and password at a slash, and would take the rest of the password for the name of the database.
SLASH_IN_PASSWORD = re.compile(r"postgres(ql)?://[^/@]*:[^/@]*/[^?]*@|postgres(ql)?://[^/]*@[^/?]*/[^?]*@[^?]*/")
LOGIN = re.compile(r":.*@", re.DOTALL)
HIDDEN = "..."
MAY_BE_PASSWORD = (
    "The name of the database is not shown, because it seems to contain a password. If it does, write "
    "postgresql://user:password@host:port/database, with only two slashes before the user"
)
INVALID = (
    "the connection string of the PostgreSQL store is invalid, and is not shown because it may contain a password. "
    "Write postgresql://user:password@host:port/database?parameter=value with the parameters of libpq, and "
    "percent-encode the password: %25 for %, %40 for @, %2F for /, %3F for ?, %26 for &"
)


class ServerAddress(NamedTuple):
    """One host of a connection string. Each field may be empty, which leaves it to libpq."""

    name: str
    address: str
    port: str

    def __str__(self) -> str:
        name = self.name or self.address
        return (f"[{name}]" if ":" in name else name) + (f":{self.port}" if self.port else "")


class PostgresUrl:
    """A URL, or libpq's ``host=... dbname=...``. Raises ConfigError, which never quotes ``text``."""

    def __init__(self, text: str) -> None:
        given = _parse(text)

        def setting(name: str, variable: str) -> str:
            return given.get(name, "" if "service" in given else os.environ.get(variable, ""))

        self.hosts = _hosts(setting("host", "PGHOST"), setting("hostaddr", "PGHOSTADDR"), setting("port", "PGPORT"))
        timeout = setting("connect_timeout", "PGCONNECT_TIMEOUT")
        self.connect_s = max(CONNECT_S_MIN, int(timeout)) if timeout.isdecimal() and int(timeout) else CONNECT_S
        target = setting("target_session_attrs", "PGTARGETSESSIONATTRS")
        self.needs_primary = target in PRIMARY
        # postgresql:///app:secret@db names a database, but may also be a login after a slash too many.
        names_server = not given.keys().isdisjoint(("host", "hostaddr", "service"))
        self._may_name_password = not names_server and LOGIN.search(given.get("dbname", "")) is not None
        self.parameters = DEFAULTS | given | {"client_encoding": "UTF8"}
        if len(self.hosts) > 1 and not target:
            self.parameters["target_session_attrs"] = "read-write"

    def __str__(self) -> str:
        user, hosts = self.parameters.get("user"), ",".join(map(str, self.hosts))
        before, database = f"postgresql://{user}@" if user else "postgresql://", self.parameters.get("dbname", "")
        database = HIDDEN if self._may_name_password else database
        return f"{before}/{database}?host={hosts}" if "/" in hosts else f"{before}{hosts}/{database}"

    def without_secret(self, problem: str) -> str:
        """Return the reason of a failed connection as it may be shown. The server quotes the database, or its start."""
        if not self._may_name_password:
            return problem
        name = self.parameters["dbname"]
        user, _, _ = name.partition(":")
        quotes = [name[:length] for length in range(len(name), len(user), -1)]  # the longest first
        shown = re.sub("|".join(map(re.escape, quotes)), HIDDEN, problem)
        return problem if shown == problem else f"{shown}. {MAY_BE_PASSWORD}"


def _parse(text: str) -> dict[str, str]:
    with suppress(psycopg.Error, UnicodeError):  # the errors of libpq quote the text
        if "\0" not in text and not SLASH_IN_PASSWORD.match(text):
            return {name: str(value) for name, value in conninfo_to_dict(text).items()}
    raise ConfigError(INVALID)


def _hosts(names: str, addresses: str, ports: str) -> list[ServerAddress]:
    columns = [each.split(",") for each in (names, addresses, ports)]
    count = max(len(columns[0]), len(columns[1]))
    columns = [column * count if column == [""] else column for column in columns]
    if len(columns[2]) == 1:
        columns[2] *= count
    has_password_in_host = any("@" in name[1:] and not name.startswith("/") for name in columns[0])
    if has_password_in_host or not re.fullmatch(r"[0-9, ]*", ports) or any(len(each) != count for each in columns):
        raise ConfigError(INVALID)
    return [ServerAddress(*fields) for fields in zip(*columns, strict=True)]
