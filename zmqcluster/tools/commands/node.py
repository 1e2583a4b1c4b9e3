"""``node``: run a node, with or without an application.

    $ python -m zmqcluster node orders@127.0.0.1 --local --cookie-file cluster.cookie --app shop.app:Orders
    orders@127.0.0.1 listens at ipc:///run/... tcp://127.0.0.1:23110

As with ``zc.run``, it shuts down gracefully on SIGTERM and SIGINT, and when the application ends.
"""

import argparse
import asyncio
import logging
import os
import sys
from collections.abc import Callable, Coroutine, Sequence
from contextlib import closing
from functools import partial
from typing import Any, Unpack

from zmqcluster.errors import ConfigError
from zmqcluster.ids import NodeName
from zmqcluster.network.discovery.discovery import Discovery
from zmqcluster.network.discovery.local import Local
from zmqcluster.network.discovery.static import Static
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.program.load import import_by_name, load, search_current_folder
from zmqcluster.program.run import is_children, run
from zmqcluster.program.running_node import SERVICES
from zmqcluster.program.settings import TIMINGS, find_settings
from zmqcluster.runtime.current_node import node
from zmqcluster.runtime.lifecycle.first_process import ON_OWN_END
from zmqcluster.runtime.node_options import NodeOptions
from zmqcluster.runtime.process import forever
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.support.own_command import python_arguments
from zmqcluster.support.system.processes import usable_cores_count
from zmqcluster.support.up_channel import is_under_up
from zmqcluster.tools.commands.command import (
    DONE,
    WRONG,
    Command,
    Options,
    add_security,
    print_remark,
    print_text,
    security_of,
)
from zmqcluster.tools.launcher.launcher import Launcher, stop_time_ms
from zmqcluster.tools.launcher.program_run import Guardian, ProgramSpec
from zmqcluster.tools.launcher.protocol.supervision import LaunchPolicy, ProgramNote
from zmqcluster.tools.launcher.source_files import wait_for_valid_settings
from zmqcluster.tools.monitoring.typed_arguments import typed_arguments
from zmqcluster.values.converter import Misfit

log = logging.getLogger("zmqcluster.node")

NAMELESS = "the node needs a name: write it after `node`, or set ZMQCLUSTER_NAME"
REPLACED = "zmqcluster: {0} is not run, because only the last --app counts. To run it with {1}, name a list of both"

FINISHED = 113  # a child's exit code if its program has finished; it exits with 0 also after a stray SIGTERM
CHILD_VARIABLE = "_ZMQCLUSTER_CHILD"

type Service = Callable[[], Coroutine[Any, Any, None]]


# --- the command


class StoreLast(argparse.Action):
    """Keeps the last value, so that a script can override an earlier one, and warns that the earlier one is not run."""

    def __call__(self, parser: argparse.ArgumentParser, options: Options, value: Any, flag: str | None = None) -> None:
        earlier = getattr(options, self.dest, None)
        if earlier not in (None, value):
            print_remark(REPLACED.format(earlier, value))
        setattr(options, self.dest, value)


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("name", nargs="?", help="such as orders@10.0.0.7:7101; default: the setting ZMQCLUSTER_NAME")
    options.add_argument(
        "--app", action=StoreLast, metavar="MODULE:NAME", help="Workers, Supervisor, Application or async function"
    )
    options.add_argument("--arg", action="append", default=[], metavar="VALUE", help="an argument for --app")
    options.add_argument("--store", help="as in zc.run(main, store=...); default: from the settings")
    options.add_argument("--local", action="store_true", help="connect to the nodes of this host and user")
    options.add_argument("--static", action="append", default=[], metavar="NODE,NODE", help="connect to these nodes")
    options.add_argument(
        "--import", action="append", default=[], dest="modules", metavar="MODULE", help="import this module first"
    )
    options.add_argument("--allow", action="append", default=[], metavar="NETWORK", help="accept only peers from there")
    options.add_argument("--spawn-allow", action="append", default=[], metavar="MODULE", help="export its functions")
    options.add_argument("--listen", metavar="HOST:PORT", help="address to listen on, if it differs from the name")
    options.add_argument("--timing", choices=TIMINGS, help="timeouts of the failure detector")
    options.add_argument("--hidden", action="store_true", help="start a hidden node, which others do not list")
    options.add_argument("--no-connect-all", action="store_true", help="do not connect to the peers of peers")
    options.add_argument("--processes", metavar="N", help="run N nodes on consecutive ports; auto: one per core")
    options.add_argument("--reload", action="store_true", help="restart when a Python file changes; for development")
    options.add_argument("--siblings", default="", help=argparse.SUPPRESS)  # in a child: the names of all nodes,
    options.add_argument("--number", type=int, default=0, help=argparse.SUPPRESS)  # and which of them it is
    options.add_argument("--log-level", default="info", choices=["debug", "info", "warning", "error"], help="verbosity")
    add_security(options)


def _perform(options: Options) -> int | None:
    return perform_node(options, [sys.executable, *python_arguments(), *options.command_line])


def perform_node(
    options: Options, command: Sequence[str], children: Sequence[object] = (), **defaults: Unpack[NodeOptions]
) -> int | None:
    """Run the node. ``command`` runs this program again, and ``children`` start after those of ``--app``."""
    logging.basicConfig(level=options.log_level.upper(), format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    is_child = claim_child_role()
    if (options.processes or options.reload) and not is_child:
        return _run_parent(options, command)
    main, values = _program(options, children)

    def run_node(*of_child: Service) -> None:
        services = (*SERVICES, *defaults.get("services", ()), _announce, *of_child)
        arguments: dict[str, Any] = {**defaults, **security_of(options), **_given(options), "services": services}
        run(main, *values, **arguments)

    async def join() -> None:
        await node().add_topology(Static(options.siblings.split(","), label="processes"))

    if is_child:
        return run_child(partial(run_node, join) if options.siblings else run_node)
    run_node()
    return None


def _program(options: Options, children: Sequence[object]) -> tuple[Any, list[Any]]:
    """Return the first process of the node, and its arguments."""
    search_current_folder()
    if options.arg and not options.app:
        raise ConfigError("--arg is an argument for --app, which is missing")
    for module in options.modules:
        import_by_name(module)
    main: Any = load(options.app) if options.app else [] if children else forever
    if not children and not is_children(main):
        return main, _arguments_of(main, options)
    if children and (options.arg or not (is_children(main) or isinstance(main, type))):
        raise ConfigError("here --app is Workers, a list of children or a Supervisor class, without --arg")
    if options.arg:
        raise ConfigError(f"--arg is for a class or a function, and {options.app} takes none")
    return Supervisor, [[*(main if isinstance(main, list | tuple) else [main]), *children]]


def _arguments_of(main: Any, options: Options) -> list[Any]:
    """Return the values of ``--arg``, converted by the annotations of the function, or of the ``init`` of the class."""
    function, owner = (getattr(main, "init", None), main) if isinstance(main, type) else (main, None)
    try:
        return list(typed_arguments(function, owner, options.arg, {}, remark=print_remark)[0])
    except Misfit as misfit:
        raise ConfigError(f"--arg does not fit {options.app}: {misfit}") from None


def _run_parent(options: Options, command: Sequence[str]) -> int:
    if options.reload:
        asyncio.run(wait_for_valid_settings(print_remark))
    if not options.processes:
        return run_parent(command, [], None, reloads=True)
    settings = find_settings()
    name = options.name or (settings["name"].value if "name" in settings else None)
    if name is None:
        raise ConfigError(NAMELESS)
    topologies = _topologies(options) or (settings["topologies"].value if "topologies" in settings else [])
    any_port = any(topology.any_port for topology in topologies)
    names = names_of(name, count_of(options.processes), any_port=any_port)
    if options.listen or "listen" in settings:
        raise ConfigError("--processes takes the ports from the names: leave out --listen")
    health = settings["health"].value if "health" in settings else None
    return run_parent(command, names, health, reloads=options.reload)


def _given(options: Options) -> NodeOptions:
    """Return the arguments of the node that are given on the command line. The others come from the settings."""
    given: NodeOptions = {}
    if name := options.siblings.split(",")[options.number] or options.name:
        given["name"] = name
    elif "name" not in find_settings():
        raise ConfigError(NAMELESS)
    if topologies := _topologies(options):
        given["topologies"] = topologies
    if options.store:
        given["store"] = options.store
    if options.allow:
        given["allow"] = options.allow
    if options.spawn_allow:
        given["spawn_allow"] = options.spawn_allow
    if options.listen:
        given["listen"] = options.listen
    if options.timing:
        given["timing"] = TIMINGS[options.timing]()
    if options.hidden:
        given["hidden"] = True
    if options.no_connect_all:
        given["connect_all"] = False
    return given


def _topologies(options: Options) -> list[Discovery]:
    names = [name for names in options.static for name in names.split(",") if name]
    static = [Static(names)] if names else []
    return [*([Local()] if options.local else []), *static]


async def _announce() -> None:
    print_text(f"{node().name} listens at {' '.join(node().endpoints)}")


NODE = Command("run a node until SIGTERM or SIGINT", _configure, _perform, is_endless=lambda _: True)


# --- nodes as the children of the launcher, for --processes and --reload
#
#     parent ──> shop@10.0.0.5:7100, shop@10.0.0.5:7101, ...    each with the arguments of the command
#            <── its program has finished, or a setting is wrong: not restarted
#            <── any other exit, also with code 0: restarted, however often it fails
#     SIGTERM, SIGINT ──> all of them shut down gracefully
#
# The parent never imports the program. The children know each other's names, and share the parent's streams.


def count_of(text: str) -> int:
    """Return the number of processes: ``auto`` is the number of cores that this process may use."""
    if text == "auto":
        return usable_cores_count()
    if not text.isdecimal() or not 1 <= int(text) <= 1000:
        raise ConfigError(f"--processes is a number from 1 to 1000, or auto, not {text!r}")
    return int(text)


def names_of(first: str, count: int, *, any_port: bool = False) -> list[str]:
    """Return the names of the nodes: with the next ports, or with numbers if the first has no port and needs none.

    Args:
        any_port: a topology, such as ``Local``, finds nodes at any port.
    """
    name = NodeName.parse(first)
    if name.port is None and not any_port:
        return [first, *(f"{first}:{DEFAULT_PORT + number}" for number in range(1, count))]
    if name.port is None:
        return [first, *(f"{name.name}-{number}@{first.partition('@')[2]}" for number in range(2, count + 1))]
    return [NodeName.parse(f"{first.rpartition(':')[0]}:{name.port + number}") for number in range(count)]


def run_parent(command: Sequence[str], names: Sequence[str], health: str | None, *, reloads: bool) -> int:
    """Run the command again for each name, or once if there are no names. Return the greatest final exit code."""
    specs = [_sibling(command, names, number, health) for number in range(len(names))]
    specs = specs or [ProgramSpec("the node", command, {CHILD_VARIABLE: "1"})]
    policy = LaunchPolicy(stop_ms=stop_time_ms(), done_code=FINISHED, fatal_code=WRONG, reloads=reloads)
    if reloads:
        log.info("watching the Python files in %s", os.getcwd())
    # When ``up`` kills this process, it cannot reach the nodes. They must be gone before it exits or starts new ones.
    grace_s = 0 if is_under_up() else policy.stop_ms / 1000
    with closing(Guardian(grace_s)) as guardian:
        launcher = Launcher([specs], policy, guardian, _log_note)
        asyncio.run(launcher.run())
    return max(map(abs, launcher.supervision.final_codes), default=DONE)


def _sibling(command: Sequence[str], names: Sequence[str], number: int, health: str | None) -> ProgramSpec:
    environment = {CHILD_VARIABLE: "1"}
    if health:
        host, _, port = health.rpartition(":")
        environment["ZMQCLUSTER_HEALTH"] = f"{host}:{int(port) + number}"
    return ProgramSpec(names[number], [*command, "--siblings", ",".join(names), "--number", str(number)], environment)


def _log_note(note: ProgramNote) -> None:
    text = note.text if note.name is None else f"{note.name} {note.text}"
    log.log(logging.WARNING if note.is_failure else logging.INFO, "%s", text)


def claim_child_role() -> bool:
    """Return whether ``run_parent`` has started this process. Its own children do not inherit the role."""
    return os.environ.pop(CHILD_VARIABLE, None) is not None


def run_child(run_node: Callable[[Service], object]) -> int:
    """Run the node of a child with this further service. Return the exit code for the parent."""
    code = DONE

    def on_own_end() -> None:
        nonlocal code
        code = FINISHED

    async def watch_program() -> None:
        node().scheduler.node_local[ON_OWN_END] = on_own_end

    try:
        run_node(watch_program)
    except SystemExit as end:
        if end.code not in (None, DONE):
            raise
    return code
