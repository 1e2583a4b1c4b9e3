"""``call``: call a server on a node, or a worker by its key.

    $ python -m zmqcluster call orders@10.0.0.7/accounts balance DON-1 currency='"EUR"'
    25.0
    $ python -m zmqcluster call chats/aisha status
    "idle"

The part before the first slash is a node if it has an ``@``, or if a node of this host has that name. Otherwise, and
always with ``--node``, it is the kind of a worker, which a node that runs such workers calls for the command.

The node converts the arguments by the annotations of the method; ``name=value`` is a keyword argument. The answer of a
worker is printed as ``states`` prints a value, and that of a server as JSON if possible, else as its ``repr``.
"""

import argparse
import asyncio
import time
from typing import Any

from zmqcluster.core import current_scheduler
from zmqcluster.errors import ClusterError, ConfigError, UsageError
from zmqcluster.ids import NodeName
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.network.transport.run_directory import RunDirectories
from zmqcluster.tools.commands.arguments import Arguments, arguments_for, checked, split_arguments
from zmqcluster.tools.commands.command import (
    Command,
    Options,
    add_security,
    print_text,
    security_of,
    to_json,
    utf_8_text,
)
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.hidden_node import TIMEOUT_S, connect_to, full_name_of, run_hidden_node
from zmqcluster.tools.monitoring.readable_state import readable_value, shown

RELAY_S = 1.0  # beyond the timeout, so that the error of the node that calls a worker arrives first


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument(
        "server", type=utf_8_text, metavar="NODE/NAME|KIND/KEY", help="a registered server on a node, or a worker"
    )
    options.add_argument("method", nargs="?", type=utf_8_text, help="method marked @call; with --cast, @cast")
    options.add_argument("arguments", nargs="*", type=utf_8_text, metavar="ARGUMENT", help="VALUE or KEYWORD=VALUE")
    options.add_argument("--request", type=utf_8_text, help="request for handle_call, instead of a method")
    options.add_argument("--cast", action="store_true", help="do not wait for a reply")
    options.add_argument("--node", help="a node of the cluster of KIND/KEY; default: those of this host")
    options.add_argument("--timeout", type=float, default=5.0, metavar="SECONDS", help="timeout for connect and reply")
    add_security(options)


def _perform(options: Options) -> None:
    name, slash, server = options.server.partition("/")
    if not slash or not server:
        raise ConfigError(
            "a server is written NODE/NAME, such as orders@10.0.0.7/accounts, and a worker KIND/KEY, such as "
            f"chats/aisha; not {options.server!r}"
        )
    if (options.method is None) == (options.request is None):
        raise ConfigError("specify a method, or --request")
    if not options.timeout > 0:
        raise ConfigError(f"--timeout takes a number of seconds greater than 0, not {options.timeout}")
    local = [] if "@" in name else [entry.name for entry in list_entries(RunDirectories()) if entry.is_alive]
    if options.node is None and ("@" in name or any(each.partition("@")[0] == name for each in local)):
        target = full_name_of(name)
        answer = run_hidden_node(_call, target, server, options, peer=target, purpose="call", **security_of(options))
    else:
        nodes = [*map(NodeName.parse, local)] if options.node is None else [full_name_of(options.node)]
        if not nodes or options.request is not None:
            why = "a worker takes a method, not --request" if nodes else "none runs here; for a worker, add --node"
            raise ConfigError(why if options.node else f"{_not_a_node(name)}, and {why}")
        security = security_of(options)
        answer = run_hidden_node(_call_worker, nodes, name, server, options, peer=nodes[0], purpose="call", **security)
    if not options.cast:
        print_text(as_text(answer))


async def _call(target: NodeName, server: str, options: Options) -> Any:
    deadline_s = time.monotonic() + options.timeout
    await connect_to(target, min(options.timeout, TIMEOUT_S))
    scheduler, dest = current_scheduler(), (server, target)
    if options.request is not None:
        function = "handle_cast" if options.cast else "handle_call"
        texts: Arguments = ((options.request,), {})
    else:
        function = options.method
        texts = split_arguments(options.arguments)
    positional, keywords = await arguments_for(str(target), server, function, texts, _left_s(deadline_s))
    request = positional if options.request is None else positional[0]
    if options.cast:
        scheduler.cast(dest, request, options.method, keywords or None)
        return None
    return await scheduler.call(dest, request, _left_s(deadline_s), options.method, keywords or None)


async def _call_worker(nodes: list[NodeName], kind: str, key: str, options: Options) -> Any:
    deadline_s = time.monotonic() + options.timeout
    texts = split_arguments(options.arguments)
    host = await _find_host(nodes, kind, options)
    left_s = _left_s(deadline_s)
    request = ("call text", kind, key, options.method, *texts, options.cast, left_s)
    answer = checked(await inspect.ask_about_workers(host, request, left_s + RELAY_S))
    return None if options.cast else shown(readable_value(answer["reply"]))


def _left_s(deadline_s: float) -> float:
    return round(max(0.01, deadline_s - time.monotonic()), 2)  # the error shows it


async def _find_host(nodes: list[NodeName], kind: str, options: Options) -> str:
    """Return the first of ``nodes`` and their peers to answer that it runs workers of this kind."""
    limit_s = min(options.timeout, TIMEOUT_S)
    kinds: set[str] = set()
    problems: list[str] = []
    asked = set(map(str, nodes))

    async def search(name: str, known_to: str | None) -> str | None:
        try:
            await connect_to(name, limit_s, known_to=known_to)
            answer = await inspect.ask_about_workers(name, ("store",), limit_s)
            own = {each["kind"] for each in answer.get("kinds", ())}
            if kind in own:
                return name
            kinds.update(own)
            problems.extend([answer["problem"]] if "problem" in answer else [])
            peers = (await inspect.at(name).overview.within(limit_s)()).peers
        except ClusterError as error:
            problems.append(str(error))
            return None
        others = {peer.node for peer in peers if peer.node_type == "visible"} - asked
        asked.update(others)
        return await first_of(others, name)

    async def first_of(names: set[str], known_to: str | None = None) -> str | None:
        searches = [asyncio.create_task(search(name, known_to)) for name in sorted(names)]
        try:
            for each in asyncio.as_completed(searches):
                if found := await each:
                    return found
            return None
        finally:
            for task in searches:
                task.cancel()

    host = await first_of(set(asked))
    if host is not None:
        return host
    text = (
        f"no node runs workers of the kind {kind!r}"
        if options.node
        else f"{_not_a_node(kind)}, and none runs workers of that kind"
    )
    text += f"; the kinds are {', '.join(sorted(kinds))}" if kinds else ""
    raise UsageError(f"{text}. Not asked: {'; '.join(problems)}") if problems else ConfigError(text)


def _not_a_node(name: str) -> str:
    return f"no node of this host is called {name!r} in {', '.join(map(str, RunDirectories().open()))}"


def as_text(value: Any) -> str:
    """Return ``value`` as JSON if possible, else its ``repr``."""
    try:
        return to_json(value)
    except (TypeError, ValueError):
        return repr(value)


CALL = Command("call a server on a node, or a worker by its key", _configure, _perform)
