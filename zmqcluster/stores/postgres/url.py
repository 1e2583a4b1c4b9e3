"""Connection string of a PostgreSQL store: its hosts, the parameters for libpq, and a form without secrets."""

import os
import re
from typing import NamedTuple

import psycopg
from psycopg.conninfo import conninfo_to_dict

from zmqcluster.errors import ConfigError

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
# libpq ends the login at a slash, and would take the rest of the password for the name of the database.
AT_IN_PATH = re.compile(r"postgres(ql)?://[^/]*/[^?]*@")
INVALID = (
    "the connection string of the PostgreSQL store is invalid: {}. It is not shown, because it may contain a password. "
    "Write postgresql://user:password@host:port/database?parameter=value with the parameters of libpq, and "
    "percent-encode the password and the names: %25 for %, %40 for @, %2F for /, %3F for ?, %26 for &, %20 for a space"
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
        self.parameters = DEFAULTS | given | {"client_encoding": "UTF8"}
        if len(self.hosts) > 1 and not target:
            self.parameters["target_session_attrs"] = "read-write"

    def __str__(self) -> str:
        user, hosts = self.parameters.get("user"), ",".join(map(str, self.hosts))
        before, database = f"postgresql://{user}@" if user else "postgresql://", self.parameters.get("dbname", "")
        return f"{before}/{database}?host={hosts}" if "/" in hosts else f"{before}{hosts}/{database}"


def _parse(text: str) -> dict[str, str]:
    """Errors and logs show the user, the hosts and the database, so no password may have slipped into those."""
    if "\0" in text or AT_IN_PATH.match(text):
        raise ConfigError(INVALID.format("it has a NUL character" if "\0" in text else "it has an @ after a /"))
    try:
        given = {name: str(value) for name, value in conninfo_to_dict(text).items()}
    except UnicodeError:
        cause = "it is not UTF-8"
    except psycopg.Error as error:  # libpq names the cause, and then quotes the text
        cause = re.split(r"[^A-Za-z -]| after | in ", str(error).replace('"="', "equals sign"))[0].strip()
    else:
        mixed = [name for name in ("user", "host", "hostaddr", "dbname") if re.search("=|://", given.get(name, ""))]
        if not mixed:
            return given
        cause = f"its {mixed[0]} contains another setting"
    raise ConfigError(INVALID.format(cause))  # outside of the handlers, so that it has no context


def _hosts(names: str, addresses: str, ports: str) -> list[ServerAddress]:
    columns = [each.split(",") for each in (names, addresses, ports)]
    count = max(len(columns[0]), len(columns[1]))
    columns = [column * count if column == [""] else column for column in columns]
    if len(columns[2]) == 1:
        columns[2] *= count
    if any("@" in name[1:] and not name.startswith("/") for name in columns[0]):
        raise ConfigError(INVALID.format("its host contains an @"))
    if not re.fullmatch(r"[0-9, ]*", ports):
        raise ConfigError(INVALID.format("its port is not a number"))
    if any(len(each) != count for each in columns):
        raise ConfigError(INVALID.format("its lists of hosts and ports differ in length"))
    return [ServerAddress(*fields) for fields in zip(*columns, strict=True)]
