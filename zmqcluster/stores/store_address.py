"""The text of ``store=``, as other libraries spell it. Nothing here shows a password.

    postgresql+psycopg://app:p@ss@db/shop ──> postgresql://app:p%40ss@db/shop     for libpq
    host=db password=secret               ──> as it is
    sqlite:///data/state.db               ──> data/state.db

Any other text is the path of a SQLite file, unless it looks like the address of a database.
"""

from __future__ import annotations

import re
from contextlib import suppress
from urllib.parse import quote, unquote

from zmqcluster.errors import ConfigError

__all__ = ["looks_like_address", "postgres_conninfo", "sqlite_path", "without_password"]

POSTGRES_URL = re.compile(r"\s*(?:postgres(?:ql)?|pgsql)(?:\+\w+)?://(.*?)\s*", re.IGNORECASE | re.DOTALL)
SQLITE_URL = re.compile(r"sqlite3?(?:\+\w+)?:///([^?]+)", re.IGNORECASE)
KEYWORDS = re.compile(r"\s*(?:\w+\s*=\s*(?:'(?:\\.|[^'\\])*'|(?:\\.|[^\s'\\])*+)(?:\s+|$))+")
KEYWORD = re.compile(r"(\w+)\s*=\s*('(?:\\.|[^'\\])*'|(?:\\.|[^\s'\\])*)")
PLAIN_KEYWORDS = ("host", "hostaddr", "port", "dbname", "user", "service", "sslmode")  # their values may be shown
HOSTS = re.compile(r"(?:(?:\[[^\]]*\]|[^:,\[\]]*)(?::\d*)?(?:,|$))*")
QUERY = re.compile(r"\?\w+=")
ADDRESS = re.compile(
    r"://|^\s*(?::memory:|(?:file|sqlite3?|postgres(?:ql)?|jdbc)(?:\+\w+)?:)|^[^/:]*:.*@|^\$[{A-Z]"
    r"|^(?:[^/]*//|\s*postgres(?:ql)?/)[^/]*:.*@"  # a login after a mistyped ://
    r"|(?:^|[\s;?&])(?:host|hostaddr|server|dbname|database|service|user|data source|\w*password|pwd)\s*=",
    re.IGNORECASE | re.DOTALL,
)
KNOWN_SCHEME = re.compile(r"(?:.*\s)?(?:postgres(?:ql)?|pgsql|sqlite3?)(?:\+\w+)?", re.IGNORECASE)
# After a slash too many, or & in place of ?, libpq would take the password for a part of the database's name.
PASSWORD_IN_PATH = re.compile(r"/[^?]*?(?::[^?]*@|[;&\s]\w*(?:password|pwd)\s*=)", re.IGNORECASE)
HIDDEN = "..."


def looks_like_address(text: str) -> bool:
    """Whether ``text`` was probably not meant as the name of a file."""
    return ADDRESS.search(text) is not None


def sqlite_path(text: str) -> str | None:
    """Return the path in a URL of SQLAlchemy or Django: three slashes, and a fourth if it is absolute."""
    found = SQLITE_URL.fullmatch(text)
    return None if found is None or looks_like_address(found[1]) else found[1]


def postgres_conninfo(text: str) -> str | None:
    """Return the connection string for libpq; None if ``text`` names no PostgreSQL database.

    Raises:
        ConfigError: it is ambiguous where the password ends.
    """
    found = POSTGRES_URL.fullmatch(text)
    if found is None:
        return text if KEYWORDS.fullmatch(text) and looks_like_address(text) and ";" not in text.split()[0] else None
    user, password, place = _parts(found[1])
    if PASSWORD_IN_PATH.search(place.partition("?")[0]) and not _has_odd_database_name(found[1]):
        raise ConfigError(
            "store=: the name of the database in this URL seems to contain a password, so the URL is not shown. Write "
            "postgresql://user:password@host:port/database?parameter=value, and in a name write @ as %40"
        )
    if user is None:
        return f"postgresql://{place}"
    if "/" in f"{user}{password}" and "/" not in place.partition("?")[0]:
        raise ConfigError(
            "store=: this URL is ambiguous. In a password or the name of a database, write / as %2F and @ as %40"
        )
    login = _encoded(user) if password is None else f"{_encoded(user)}:{_encoded(password)}"
    return f"postgresql://{login}@{place}"


def without_password(text: str) -> str:
    """Return the text of a store as it may be shown, even if it is malformed. When in doubt, more is hidden."""
    scheme, slashes, rest = text.partition("://")
    if slashes and "=" not in scheme:
        user, _, place = _parts(rest)
        place, mark, query = place.partition("?")
        hosts, slash, path = place.partition("/")
        is_malformed = not HOSTS.fullmatch(hosts) or PASSWORD_IN_PATH.search(f"/{place}")  # the @ may be missing
        if is_malformed or not KNOWN_SCHEME.fullmatch(scheme):  # another system's secret may be anywhere
            return f"{scheme}://{HIDDEN}"
        query = re.sub(r"(?is)((?:pass|pwd|secret|token)\w*=).*", rf"\1{HIDDEN}", query)
        return f"{scheme}://{'' if user is None else f'{user}@'}{hosts}{slash}{path}{mark}{query}"
    if not looks_like_address(text):
        return text
    if KEYWORDS.fullmatch(text) and ";" not in text.split()[0]:
        pairs = KEYWORD.findall(text)
        return " ".join(f"{name}={value}" for name, value in pairs if name in PLAIN_KEYWORDS) or HIDDEN
    return re.sub(r"(?s)(=|:(?=.*@)).*", rf"\1{HIDDEN}", text, count=1)


def _has_odd_database_name(rest: str) -> bool:
    """Return whether a path such as ``a:b@c`` may be the name of a database. postgres/url.py may still hide it."""
    _, _, name = rest.partition("?")[0].partition("/")
    return re.search(r"[/=]", name) is None


def _parts(rest: str) -> tuple[str | None, str | None, str]:
    """Split what follows ``://`` into user, password and the remainder. A password may have any character."""
    query = QUERY.search(rest)
    head = rest if query is None else rest[: query.start()]
    if "@" not in head and not HOSTS.fullmatch(head.partition("/")[0]):
        query = QUERY.search(rest, rest.find("@") + 1)  # the first one was a part of the password
        head = rest if query is None else rest[: query.start()]
    login, at, _ = head.rpartition("@")
    user, colon, password = login.partition(":")
    if not at or "/" in user:  # then the @ is in the name of the database
        return None, None, rest
    return user, password if colon else None, rest[len(login) + 1 :]


def _encoded(text: str) -> str:
    """Return a user or a password percent-encoded. One that is validly encoded already keeps its meaning."""
    if not re.search("%(?![0-9A-Fa-f]{2})|%00", text):
        with suppress(UnicodeDecodeError):  # then its % are meant literally
            text = unquote(text, errors="strict")
    return quote(text, safe="")
