"""The text of ``store=``: which kind of store it names. postgres/url.py parses the address of PostgreSQL.

    postgresql+psycopg://app@db/shop ──> postgresql://app@db/shop     for libpq
    host=db password=secret          ──> as it is
    sqlite:///data/state.db          ──> data/state.db

Any other text is the path of a SQLite file, unless it looks like the address of a database.
"""

import re
from contextlib import suppress

from zmqcluster.errors import ConfigError

POSTGRES_SCHEME = re.compile(r"postgres(?:ql)?(?:\+\w+)?://", re.IGNORECASE)
POSTGRES_KEYWORD = re.compile(r"\w+\s*=")
SQLITE_URL = re.compile(r"sqlite3?(?:\+\w+)?:///([^?]+)", re.IGNORECASE)
ADDRESS = re.compile(
    r"://|^\s*(?::memory:|(?:file|sqlite3?|postgres(?:ql)?|jdbc)(?:\+\w+)?:)|^[^/:]*:.*@|^\$[{A-Z]"
    r"|^(?:[^/]*//|\s*postgres(?:ql)?/)[^/]*:.*@"  # a login after a mistyped ://
    r"|(?:^|[\s;?&])(?:host|hostaddr|server|dbname|database|service|user|data source|\w*password|pwd)\s*=",
    re.IGNORECASE | re.DOTALL,
)
HIDDEN = "..."


def looks_like_address(text: str) -> bool:
    """Whether ``text`` was probably not meant as the name of a file."""
    return ADDRESS.search(text) is not None


def sqlite_path(text: str) -> str | None:
    """Return the path in a URL of SQLAlchemy or Django: three slashes, and a fourth if it is absolute."""
    found = SQLITE_URL.fullmatch(text)
    return None if found is None or looks_like_address(found[1]) else found[1]


def postgres_conninfo(text: str) -> str | None:
    """Return the connection string for libpq; None if the address ``text`` is not one of PostgreSQL."""
    text = text.strip()
    if scheme := POSTGRES_SCHEME.match(text):
        return f"postgresql://{text[scheme.end() :]}"
    return text if POSTGRES_KEYWORD.match(text) else None


def without_password(text: str) -> str:
    """Return the text of a store as it may be shown. An address that cannot be parsed is hidden entirely."""
    if not looks_like_address(text) or sqlite_path(text) is not None:
        return text
    if (conninfo := postgres_conninfo(text)) is not None:
        with suppress(ConfigError, ImportError):
            from zmqcluster.stores.postgres.url import PostgresUrl  # needs the extra zmqcluster[postgres]

            return str(PostgresUrl(conninfo))
    return HIDDEN
