"""``backup`` and ``restore``: all states, rows, replies, mail and stored queues of a store, also while nodes run.

$ python -m zmqcluster backup monday.db --store state.db
$ python -m zmqcluster restore monday.db --store postgresql://app@db/shop

A backup of any store is a SQLite store, so a restore can also migrate states to another kind of store.
"""

import argparse
import asyncio
from collections import Counter
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any

from zmqcluster.durable.indexes.catalog import Catalog
from zmqcluster.durable.state.state_writer import CHECK_S
from zmqcluster.errors import ConfigError
from zmqcluster.stores.backup import BackupItem, BackupMessage, BackupQueue, BackupTask, LifeRow
from zmqcluster.stores.open_store import COPIES, open_store
from zmqcluster.stores.row_store import Letter
from zmqcluster.stores.store_address import looks_like_address, postgres_conninfo, sqlite_path
from zmqcluster.support.system.threads import ThreadExecutor
from zmqcluster.tools.commands.chosen_store import store_of_settings
from zmqcluster.tools.commands.command import DONE, FAILED, Command, Options, print_remark, print_text
from zmqcluster.tools.monitoring.readable_state import is_internal
lazy from zmqcluster.stores.postgres import backup as postgres_backup
lazy from zmqcluster.stores.sqlite import backup as sqlite_backup

SQLITE_START = b"SQLite format 3\0"
OTHER_FILES = {  # by their first bytes
    (b"\x1f\x8b", b"PK", b"BZh", b"\xfd7zXZ", b"\x28\xb5\x2f\xfd"): "it is compressed: unpack it first",
    (b"PGDMP", b"--"): "it is a dump of PostgreSQL, for pg_restore or psql",
    (b"{", b"\xef\xbb\xbf{", b"\xff\xfe{"): "it contains exported states; use states --import",
}


def _configure_backup(options: argparse.ArgumentParser) -> None:
    options.add_argument("file", help="the new file, such as monday.db")
    options.add_argument("--store", help="as in zc.run(main, store=...); default: from the settings")


def _configure_restore(options: argparse.ArgumentParser) -> None:
    options.add_argument("file", help="a backup, or a SQLite store")
    options.add_argument("--store", help="as in zc.run(main, store=...); default: from the settings")
    options.add_argument("--replace", action="store_true", help="overwrite the states and stored queues in the store")


def _back_up(options: Options) -> None:
    file, (module, store) = _file_of(options), _store_of(options)
    if isinstance(store, Path) and not store.is_file():
        raise ConfigError(f"there is no file {store}: name the one that the program uses")
    if not file.parent.is_dir():
        raise ConfigError(f"there is no folder {file.parent}: create it")
    for taken in (file, Path(f"{file}-wal")):
        if taken.exists():
            raise ConfigError(f"{taken} exists, and a backup overwrites nothing: name a new file")
    contents = BackupContents()
    with closing(module.read_rows(store)) as rows:
        sqlite_backup.write_backup(file, contents.count(rows))
    print_text(f"{file} has {contents}")


def _restore(options: Options) -> None:
    file, (module, store) = _file_of(options), _store_of(options)
    _check_backup(file)
    if isinstance(store, Path) and store.exists() and store.samefile(file):
        raise ConfigError(f"{file} is the store itself: name a backup, or another store with --store")
    contents = BackupContents()
    with closing(sqlite_backup.read_rows(file)) as rows:
        first = list(islice(rows, 1))  # which checks the file, before a new store is created
        items = contents.count(chain(first, rows))
        if options.replace:
            items = withdraw_unknown(items, present_catalogs(_name_of_store(options)))
        module.restore_rows(store, items, may_replace=options.replace)
    print_text(f"restored {contents}")
    if options.replace:
        print_remark(f"zmqcluster: running nodes switch to these states within {CHECK_S:g} s")
    if Path(f"{file}-wal").exists():
        print_remark(f"zmqcluster: {file} is in use, and its later changes are not in the new store")


def _perform(action: Callable[[Options], None], options: Options) -> int:
    try:
        action(options)
    except OSError as problem:
        print_remark(f"zmqcluster: {options.command} has failed: {problem}")
        return FAILED
    return DONE


def _file_of(options: Options) -> Path:
    text: str = sqlite_path(options.file) or options.file
    if text == "-" or looks_like_address(text):
        raise ConfigError(f"name a file, then the store: {options.command} monday.db --store ...")
    return Path(text)


def _name_of_store(options: Options) -> str:
    name = options.store if options.store is not None else store_of_settings()
    if not isinstance(name, str):  # a Django project may have a store object, which does not tell its address
        raise ConfigError("which store? write --store state.db or --store postgresql://..., or set ZMQCLUSTER_STORE")
    if name == COPIES:
        raise ConfigError(
            "copies in the memory of nodes have no common point in time. Export each kind with: states KIND --all "
            "--node NAME, and import it with: states --import FILE --node NAME"
        )
    return name


def _store_of(options: Options) -> tuple[Any, Any]:
    """Return the module that reads and restores the store, and what its functions take: a path, or a URL."""
    name = _name_of_store(options)
    path = getattr(open_store(name), "path", None)
    if path is not None:
        return sqlite_backup, path
    return postgres_backup, postgres_conninfo(name)


def _check_backup(file: Path) -> None:
    if not file.is_file():
        raise ConfigError(f"there is no file {file}")
    with file.open("rb") as opened:
        start = opened.read(len(SQLITE_START))
    if start != SQLITE_START:
        hints = (hint for starts, hint in OTHER_FILES.items() if start.startswith(starts))
        raise ConfigError(
            f"{file} is not a backup: {next(hints, 'it is not a SQLite file' if start else 'it is empty')}"
        )


class BackupContents:
    """Counts what passes: the states of servers by kind, the rows of their Logs and Tables, mail and queues."""

    def __init__(self) -> None:
        self._states: Counter[str] = Counter()
        self._others = {"row": 0, "message": 0, "stored queue": 0, "enqueued message": 0}

    def count(self, items: Iterable[BackupItem]) -> Iterator[BackupItem]:
        for item in items:
            if isinstance(item, LifeRow):
                self._others["row"] += item.life > 0 and not is_internal(item.collection)
            elif isinstance(item, Letter):
                self._others["message"] += 1
            elif isinstance(item, BackupQueue):
                self._others["stored queue"] += 1
            elif isinstance(item, BackupMessage):
                self._others["enqueued message"] += 1
            elif isinstance(item, tuple) and not isinstance(item, BackupTask) and not is_internal(item[0]):
                self._states[item[0]] += 1
            yield item

    def __str__(self) -> str:
        kinds = ", ".join(f"{count} {kind}" for kind, count in sorted(self._states.items()))
        others = "".join(f"; {_plural(count, noun)}" for noun, count in self._others.items() if count)
        return _plural(self._states.total(), "state") + (f": {kinds}" if kinds else "") + others


def _plural(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count} {noun}s"


BACKUP = Command("write all saved states of a store to a file", _configure_backup, partial(_perform, _back_up))
RESTORE = Command("replace all saved states of a store with a backup", _configure_restore, partial(_perform, _restore))


def present_catalogs(store_name: str) -> dict[str, str]:
    """Return the catalogs of the store that is replaced; none if it cannot be read, which the restore then reports."""

    async def read(store: Any) -> dict[str, str]:
        store.restrict_to_reading()
        try:
            return dict(await store.catalogs())
        except (OSError, ConfigError):
            return {}
        finally:
            await store.close()

    with ThreadExecutor(1) as thread:  # the caller may have an event loop
        return thread.submit(asyncio.run, read(open_store(store_name))).result()


def withdraw_unknown(items: Iterable[BackupItem], present: dict[str, str]) -> Iterator[BackupItem]:
    """Yield the items of a backup, in which only those indexes stay complete that are so in the ``present`` store.

    Running nodes may lack an index of the backup, and commit before they notice it.
    """
    for item in items:
        if isinstance(item, LifeRow) and (item.life, item.collection) == (0, "zc.catalog"):
            maintained = Catalog.of(present.get(item.kind)).definitions_with("complete")
            catalog = Catalog.of(item.value.decode()).for_writer(maintained, "a backup was restored")
            yield item if catalog.text is None else item._replace(value=catalog.text.encode())
        else:
            yield item
