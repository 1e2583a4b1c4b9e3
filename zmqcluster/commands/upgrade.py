"""``upgrade``: end the upgrade from release 0.1.0, after which that release no longer opens the store.

$ python -m zmqcluster upgrade --store state.db --check
$ python -m zmqcluster upgrade --store postgresql://app@db/shop --node shop@10.0.0.7

It first asks the nodes of this host, or ``--node``, and their peers for their releases.
"""

from __future__ import annotations

import argparse
import asyncio
import sys
from pathlib import Path

from zmqcluster.commands.command import DONE, FAILED, Command, Options, add_security, security_of
from zmqcluster.discovery.node_entries import list_entries
from zmqcluster.errors import ClusterError, ConfigError, NoProcessError
from zmqcluster.monitoring import inspect
from zmqcluster.monitoring.hidden_node import connect_to, full_name_of, run_hidden_node
from zmqcluster.otp.durable.store_stage import is_first_release
from zmqcluster.program.settings import find_settings
from zmqcluster.runtime.current_node import node
from zmqcluster.stores.open_store import COPIES, open_store
from zmqcluster.stores.row_store import RowStore, Stage
from zmqcluster.transport.run_directory import RunDirectories

__all__ = ["UPGRADE"]

STAGES = {
    Stage.NO_ROWS: "the tables of rows and mail are missing, and this user cannot create them",
    Stage.NEW: "no node of 0.1.0 is known to have used it, so it upgrades itself when needed",
    Stage.SHARED: "nodes of 0.1.0 can use it, so a rollback is possible",
    Stage.UPGRADED: "nodes of 0.1.0 cannot open it, so there is no rollback to that release",
}


def _configure(options: argparse.ArgumentParser) -> None:
    options.epilog = "There is no rollback to 0.1.0 after this command, except from an earlier backup in a new store."
    options.add_argument("--store", help="as in zc.run(main, store=...); default: from the settings")
    options.add_argument("--node", help="check this node and its peers; default: those of this host and their peers")
    options.add_argument("--check", action="store_true", help="show the stage and the nodes, and change nothing")
    options.add_argument("--force", action="store_true", help="upgrade without checking any node")
    add_security(options)


def _perform(options: Options) -> int:
    try:
        stage = asyncio.run(_stage_of(_store_of(options), upgrades=False))
        _show(stage)
        if stage is Stage.UPGRADED:
            return DONE
        if stage is Stage.NO_ROWS:
            return _refuse(["run this command as a user who may create tables"])
        if not options.force and (obstacles := _check_nodes(options)):
            return _refuse(obstacles)
        if not options.check:
            _show(asyncio.run(_stage_of(_store_of(options), upgrades=True)))
    except OSError as problem:
        print(f"zmqcluster: {problem}. Run the command again to see the stage", file=sys.stderr)
        return FAILED
    return DONE


def _show(stage: Stage) -> None:
    print(f"stage: {stage.value} ({STAGES[stage]})", flush=True)


def _refuse(obstacles: list[str]) -> int:
    print("zmqcluster: the store is not upgraded:", *obstacles, sep="\n  ", file=sys.stderr)
    return FAILED


def _store_of(options: Options) -> RowStore:
    setting = find_settings().get("store")
    name = options.store if options.store is not None else setting.value if setting else None
    if name is None:
        raise ConfigError("which store? write --store state.db or --store postgresql://..., or set ZMQCLUSTER_STORE")
    store = None if name == COPIES else open_store(name)
    if not isinstance(store, RowStore):
        raise ConfigError("this store has no rows, and needs no upgrade: only SQLite and PostgreSQL do")
    path = getattr(store, "path", None)  # of a SQLite file, which would be created
    if isinstance(path, Path) and not path.exists():
        raise ConfigError(f"there is no file {path}: name the one that the program uses")
    return store


async def _stage_of(store: RowStore, *, upgrades: bool) -> Stage:
    try:
        stage = await store.stage()
        for old in (Stage.NEW, Stage.SHARED):  # a node may take it from the first to the second meanwhile
            if upgrades and stage is old:
                stage = await store.change_stage(old, Stage.UPGRADED)
        return stage
    finally:
        await store.close()


def _check_nodes(options: Options) -> list[str]:
    """Print the nodes that run a later release than 0.1.0; return a sentence for each other one."""
    target = None if options.node is None else full_name_of(options.node)
    names = [target] if target else [entry.name for entry in list_entries(RunDirectories()) if entry.is_alive]
    if not names:
        print("nodes: none runs on this host; those of other hosts are checked only with --node")
        return []
    obstacles = run_hidden_node(_obstacles, names, peer=target, purpose="upgrade", **security_of(options))
    if ready := [name for name, obstacle in obstacles.items() if not obstacle]:
        print(f"nodes that are ready: {', '.join(ready)}", flush=True)
    return [obstacle for obstacle in obstacles.values() if obstacle]


async def _obstacles(names: list[str]) -> dict[str, str]:
    """Return, for these nodes and all that they are connected to, why each prevents the upgrade, or ""."""
    obstacles: dict[str, str] = {}
    known_to: dict[str, str] = {}
    while names:
        answers = await asyncio.gather(*(_ask(name, known_to.get(name)) for name in names))
        obstacles.update((name, obstacle) for name, (obstacle, _) in zip(names, answers, strict=True))
        known_to = {peer: name for name, (_, peers) in zip(names, answers, strict=True) for peer in peers}
        names = sorted(known_to.keys() - obstacles.keys())
    return dict(sorted(obstacles.items()))


async def _ask(name: str, known_to: str | None) -> tuple[str, list[str]]:
    try:
        await connect_to(name, known_to=known_to)
        if is_first_release(node(), name):
            return f"{name} runs 0.1.0: upgrade or stop it first", []
        overview = await inspect.at(name).overview()
    except NoProcessError:  # it runs no inspector, so only its own release is known
        return "", []
    except ClusterError as error:
        return f"{name} cannot be checked; give its cookie, name another cluster with --node, or --force: {error}", []
    return "", [peer.node for peer in overview.peers if peer.node_type == "visible"]


UPGRADE = Command("end the upgrade of a store from release 0.1.0; there is no rollback after it", _configure, _perform)
