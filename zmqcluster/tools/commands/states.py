"""``states``: list, export and import the saved states of durable servers.

$ python -m zmqcluster states donors --store donors.db
{"kind": "donors", "name": "aisha", "version": 1, "state": {"total": 80}}

Each line is JSON, in the format of export_file.py. Lines that were exported can be imported into another store, also of
another kind. With ``--node`` the states are those in the memory of the cluster of that node.
"""

import argparse
from pathlib import Path

from zmqcluster.errors import ConfigError
from zmqcluster.stores.store import Store
from zmqcluster.tools.commands.chosen_store import add_store, check_kind, run_with_store
from zmqcluster.tools.commands.command import Command, Options, utf_8_text
from zmqcluster.tools.commands.selection import check_selection
from zmqcluster.tools.commands.state_export import export_states
from zmqcluster.tools.commands.state_import import import_states


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("kind", nargs="?", type=utf_8_text, help='durable="KIND" of the class')
    options.add_argument("name", nargs="?", type=utf_8_text, help="name of one server")
    options.add_argument("--all", action="store_true", help="export everything: rows, stored messages and secrets")
    options.add_argument("--import", dest="file", type=Path, help="import the states in this file; - is standard input")
    add_store(options)


def _perform(options: Options) -> int:
    if options.file is not None:
        return run_with_store(_import, options, may_create=True)
    if options.kind is None:
        raise ConfigError('which states? write durable="..." of their class, such as: states donors')
    check_kind(options.kind)
    return run_with_store(_export, options, only_reads=True)


async def _import(store: Store, options: Options) -> int:
    return await import_states(store, options.file, options.kind, options.name)


async def _export(store: Store, options: Options) -> int:
    await check_selection(store, options, options.name)
    return await export_states(store, options.kind, options.name, options.all)


STATES = Command("list, export and import the saved states of durable servers", _configure, _perform)
