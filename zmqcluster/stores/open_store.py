"""The store that ``zc.run(main, store=...)`` names."""

import logging
import os
import re
from os import PathLike, fspath
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.stores.store import Store
lazy from zmqcluster.stores.sqlite.store import SqliteStore
lazy from zmqcluster.stores.store_address import looks_like_address, postgres_conninfo, sqlite_path

log = logging.getLogger("zmqcluster.durable")

COPIES = "copies"
FORMS = (
    "it is the path of a SQLite file, postgresql://..., 'copies', or an object with the methods of "
    "zmqcluster.stores.store.Store"
)
UNKNOWN_ADDRESS = (
    "store= is neither a path nor an address of PostgreSQL, and is not shown because it may contain a password. Check "
    f"its scheme, and that its variables are expanded: {FORMS}"
)


def open_store(store: Store | str | PathLike[str] | None) -> Store | None:
    """Return the store; a path is that of a SQLite file. Nothing is opened before it is used. Raises ConfigError."""
    if store is None or (isinstance(store, Store) and not isinstance(store, type)):
        return store
    if store == COPIES:
        raise ConfigError(f'store="{COPIES}" is the memory of running nodes: it is opened by a node, not by itself')
    if not isinstance(store, str | PathLike):  # such as a dict, or a URL object: it may have a password
        raise ConfigError(f"store= cannot be of type {type(store).__name__}: {FORMS}")
    return _store_at(fspath(store))


def _store_at(text: str) -> Store:
    if _is_file_name(text):
        return _sqlite(text)
    if (path := sqlite_path(text)) is not None:
        return _sqlite(path)
    if (conninfo := postgres_conninfo(text)) is not None:
        return _postgres(conninfo)
    if ":memory:" in text:
        raise ConfigError(
            "store=':memory:' would keep nothing. Name a file, or write store='copies' for the memory of the nodes; "
            "in tests the fixtures node and cluster bring a store in memory"
        )
    raise ConfigError(UNKNOWN_ADDRESS)


def _is_file_name(text: str) -> bool:
    """A text that looks like an address is a file name if the file exists: an earlier release created it."""
    if not looks_like_address(text):
        return True
    if "://" in text or not os.path.isfile(text):
        return False
    if re.search(r"(?is):.*@|(pass|pwd)\w*\s*=", text):  # a login, which the path of the store would show in every log
        raise ConfigError(
            "store= looks like the address of a database with a password, but the working directory has a "
            "SQLite file with all of this text as its name, in which an earlier release has saved the states. Rename "
            "it to state.db, and its -wal file to state.db-wal. Then write store='state.db', or move the states to "
            "PostgreSQL with: python -m zmqcluster restore state.db"
        )
    log.warning("store=%r is used as the name of a SQLite file, because that file exists: rename both", text)
    return True


def _intended_path(text: str) -> str:
    """Expand ``~``, and drop the white space that a file of settings may add. Earlier releases did neither."""
    path = os.path.expanduser(text.strip())
    if path != text and os.path.isfile(text):
        log.warning("store=%r is taken literally, because that file exists: move it to %r", text, path)
        return text
    if path == COPIES != text:
        raise ConfigError(f"store={text!r}: remove the white space around {COPIES!r}")
    return path


def _sqlite(text: str) -> Store:
    path = _intended_path(text)
    if not Path(path).name:
        raise ConfigError(f"store={text!r}: {FORMS}")
    return SqliteStore(path)


def _postgres(conninfo: str) -> Store:
    try:
        from zmqcluster.stores.postgres.store import PostgresStore  # here, so that a missing extra is explained
    except ImportError as error:
        raise ConfigError(f"a store in PostgreSQL needs the extra zmqcluster[postgres]: {error}") from error
    return PostgresStore(conninfo)
