"""``indexes``: show the status of indexes, have the nodes rebuild them, or wait until they are complete.

$ python -m zmqcluster indexes --store shop.db
orders by_status(status): complete

It uses only the catalogs. Entries are made by the nodes, which have the classes.
"""

import argparse
import asyncio

from zmqcluster.durable.indexes.catalog import Catalog, Listed, change_catalog
from zmqcluster.durable.state.state_format import JOBS
from zmqcluster.errors import ConfigError, IndexNotReady
from zmqcluster.stores.index_store import IndexStore
from zmqcluster.stores.row_store import row_store_of
from zmqcluster.stores.store import Store
from zmqcluster.tools.commands.chosen_store import add_store, check_kind, run_with_store
from zmqcluster.tools.commands.command import (
    DONE,
    EVERY_S,
    FAILED,
    Command,
    Options,
    non_negative,
    print_remark,
    print_text,
    utf_8_text,
)

ALL = "*"  # no attribute has this name
WAIT_S = 600.0
REBUILD = "a rebuild was requested, which a running host begins within seconds"


async def require_indexes(store: Store) -> IndexStore:
    """Return ``store``, or raise ConfigError."""
    if not isinstance(rows := await row_store_of(store), IndexStore):
        raise ConfigError(f"{store!r} has no indexes: they need the tables of SQLite or PostgreSQL")
    return rows


def listed_in(catalog: Catalog, kind: str, name: str) -> Listed:
    """Return an index of the catalog, or raise IndexNotReady: its name is misspelt, or its deploy is still to come."""
    if name not in catalog.indexes:
        others = ", ".join(catalog.indexes) or "no index"
        raise IndexNotReady(kind, name, f"{catalog.describe(name)}; the kind has {others}")
    return catalog.indexes[name]


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("kind", nargs="?", type=utf_8_text, help='durable="KIND" of the class')
    for flag, about in (
        ("--rebuild", "have the nodes build this index of KIND again, or all; find raises until then"),
        ("--wait", "wait until this index of KIND is complete, or all that the nodes have declared"),
    ):
        options.add_argument(flag, nargs="?", const=ALL, metavar="NAME", type=utf_8_text, help=about)
    options.add_argument("--timeout", type=non_negative, default=WAIT_S, help=f"seconds to wait; default: {WAIT_S:g}")
    add_store(options)


def _perform(options: Options) -> int:
    if options.kind is not None:
        check_kind(options.kind)
    elif options.rebuild is not None or options.wait not in (None, ALL):
        raise ConfigError('the indexes of which class? write its durable="..." first, such as: indexes orders --wait')
    return run_with_store(_with_store, options, only_reads=options.rebuild is None)


async def _with_store(any_store: Store, options: Options) -> int:
    store = await require_indexes(any_store)
    if options.rebuild is not None:
        await change_catalog(store, options.kind, lambda catalog: _withdrawn(catalog, options.kind, options.rebuild))
    if options.wait is not None:
        return await _wait(store, options)
    if lines := _lines(await _catalogs(store, options.kind)):
        print_text(*lines)
    else:
        print_remark("zmqcluster: no node has declared such an index")
    return DONE if lines or options.rebuild is None else FAILED


def _withdrawn(catalog: Catalog, kind: str, name: str) -> Catalog:
    if name == ALL:
        return catalog.for_writer({}, REBUILD)
    listed_in(catalog, kind, name)
    return catalog.withdraw({name} & {*catalog.names_with("building", "complete")}, REBUILD)


async def _wait(store: IndexStore, options: Options) -> int:
    """Print each status when it changes. A store without any index is not ready: its nodes may be starting."""
    loop, shown = asyncio.get_running_loop(), list[str]()
    deadline_s = loop.time() + options.timeout
    while True:
        catalogs = await _catalogs(store, options.kind)
        lines = _lines(catalogs)
        print_text(*[line for line in lines if line not in shown])
        shown = lines
        indexes = [index for catalog in catalogs.values() for index in catalog.indexes.items()]
        indexes = [each for each in indexes if each[0] != JOBS or options.wait == JOBS]  # no query fails without it
        statuses = {listed.status for name, listed in indexes if options.wait in (ALL, name)} - {"dropping"}
        if statuses == {"complete"}:
            return DONE
        if loop.time() >= deadline_s:
            problem = "an index is still incomplete" if statuses else "no node has declared such an index"
            print_remark(f"zmqcluster: after {options.timeout:g} s {problem}")
            return FAILED
        await asyncio.sleep(min(EVERY_S, deadline_s - loop.time()))


async def _catalogs(store: IndexStore, kind: str | None) -> dict[str, Catalog]:
    texts = await store.catalogs(None if kind is None else [kind])
    return {each: Catalog.of(texts[each]) for each in sorted(texts)}


def _lines(catalogs: dict[str, Catalog]) -> list[str]:
    return [_line(kind, name, catalog) for kind, catalog in catalogs.items() for name in catalog.indexes]


def _line(kind: str, name: str, catalog: Catalog) -> str:
    listed = catalog.indexes[name]
    attributes = ", ".join(each for each, _ in listed.definition["attributes"])
    progress = "" if listed.status == "complete" else f"; {catalog.describe(name)}"
    return f"{kind} {name}({attributes}): {listed.status}{progress}"


INDEXES = Command("show, rebuild or wait for the indexes of saved states", _configure, _perform)
