"""The store of a command: that of ``--store`` or the settings, or the copies in the cluster of ``--node``."""

import argparse
import asyncio
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.program.real_store import check_store_of_subprocess
from zmqcluster.program.settings import find_settings
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.open_store import COPIES, open_store
from zmqcluster.stores.sql_store import SqlStore
from zmqcluster.stores.store import Store
from zmqcluster.tools.commands.command import FAILED, Options, add_security, print_remark, security_of
from zmqcluster.tools.monitoring.hidden_node import full_name_of, run_hidden_node
from zmqcluster.tools.monitoring.node_lists import list_members

Action = Callable[[Store, Options], Awaitable[int]]  # returns the exit code


def add_store(options: argparse.ArgumentParser) -> None:
    """Add the options that ``run_with_store`` reads."""
    options.add_argument("--store", help="as in zc.run(main, store=...); default: from the settings")
    options.add_argument("--node", help='a node of the cluster, for store="copies"')
    add_security(options)


def check_kind(kind: str) -> None:
    """Raise ConfigError if ``kind`` is internal."""
    if kind.startswith("zc."):
        raise ConfigError(f'{kind!r} is internal to zmqcluster: write durable="..." of one of your classes')


def store_name(options: Options) -> Any:
    """Return the value for ``store=``."""
    return options.store or (COPIES if options.node else store_of_settings())


def store_of_settings() -> Any:
    """Return the store for a command without ``--store``. Raises UsageError for the real store in a test."""
    setting = find_settings().get("store")
    if setting is None:
        return None
    check_store_of_subprocess(setting.value)
    return setting.value


def run_with_store(action: Action, options: Options, *, may_create: bool = False, only_reads: bool = False) -> int:
    """Open the store, run ``action`` and close the store. Raises ConfigError."""
    name = store_name(options)
    if name == COPIES:
        return _run_in_cluster(action, options)
    store = open_store(name)
    if store is None:
        raise ConfigError('which store? write --store state.db, --node NAME for "copies", or set ZMQCLUSTER_STORE')
    path = getattr(store, "path", None)  # of a SQLite file, which would be created
    if not may_create and isinstance(path, Path) and not path.exists():
        raise ConfigError(f"there is no file {path}: name the one that the program uses")
    if only_reads and isinstance(store, SqlStore):
        store.restrict_to_reading()
    return asyncio.run(_with_store(action, store, options))


def _run_in_cluster(action: Action, options: Options) -> int:
    if options.node is None:
        raise ConfigError("the states are in the memory of a cluster: name one of its nodes with --node")
    target, security = full_name_of(options.node), security_of(options)
    return run_hidden_node(
        _with_cluster, action, target, options, peer=target, purpose=options.command, store=COPIES, **security
    )


async def _with_cluster(action: Action, target: NodeName, options: Options) -> int:
    await list_members(target)  # which connects to all of them
    store = node().store
    assert store is not None
    return await _with_store(action, store, options)


async def _with_store(action: Action, store: Store, options: Options) -> int:
    try:
        return await action(store, options)
    except BrokenPipeError:
        raise  # the reader of the output has seen enough
    except OSError as problem:
        print_remark(f"zmqcluster: {problem}")
        return FAILED
    finally:
        await store.close()
