"""``tap``: print the broadcasts of a PubSub, one on each line.

    $ python -m zmqcluster tap market 'ticks.*.eur'
    09:30:00.250  ticks.gold.eur  Tick(symbol="gold", price="2450.10")

    nodes ──> hidden node ──> listener ──> lines ──> a thread that writes them
                              └─ full: the rest is counted, and shown as one line

Rule: the event loop never waits for the reader of the output. So a reader that stops costs the nodes no memory.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import select
import sys
import time
from collections.abc import AsyncIterator, Callable
from datetime import UTC, datetime
from typing import Any

from zmqcluster.cluster.pubsub.handle import KIND, PubSub
from zmqcluster.commands.brief_arrays import with_brief_arrays
from zmqcluster.commands.command import Command, Options, add_security, security_of, to_json, utf_8_text
from zmqcluster.commands.tapped_nodes import TappedNodes
from zmqcluster.core import current_scheduler
from zmqcluster.daemon_threads import DaemonThreads
from zmqcluster.discovery.node_entries import list_entries
from zmqcluster.errors import ClusterError, ConfigError, DecodeError, UsageError
from zmqcluster.monitoring import inspect
from zmqcluster.monitoring.hidden_node import full_name_of, run_hidden_node
from zmqcluster.monitoring.masking import masked
from zmqcluster.monitoring.readable_state import readable_value, shown
from zmqcluster.monitoring.shown_values import sendable, written
from zmqcluster.runtime.broadcasts.protocol.patterns import check_pattern
from zmqcluster.runtime.subscribers import Lagged
from zmqcluster.shown_text import printable
from zmqcluster.transport.run_directory import RunDirectories

__all__ = ["TAP"]

BACKLOG_MAX = 100_000  # broadcasts that wait for the reader of the output
LINES_MAX = 128  # that wait for the thread, which writes them together
CLOSED_PIPE_S = 0.25  # between two checks for it, while there is nothing to write

Arrived = tuple[float, bytes]  # when a message has arrived, and its encoding


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("scope", type=utf_8_text, help="the name of the PubSub")
    options.add_argument(
        "pattern", nargs="?", default=">", type=utf_8_text, help="in quotes, such as 'ticks.*.eur'; default: all topics"
    )
    options.add_argument("--node", help="a node of the cluster; default: those of this host")
    add_security(options)


def _perform(options: Options) -> None:
    pubsub = PubSub(options.scope, routed=True)
    pattern = check_pattern(options.pattern)
    peer = None if options.node is None else full_name_of(options.node)
    seeds = _nodes_of_this_host if peer is None else lambda: [str(peer)]
    if not seeds():
        raise ConfigError(f"no node of this host runs in {RunDirectories()}: start one, or name one with --node")
    run_hidden_node(_tap, pubsub, pattern, seeds, peer=peer, purpose="tap", **security_of(options))


def _nodes_of_this_host() -> list[str]:
    return [entry.name for entry in list_entries(RunDirectories()) if entry.is_alive]


async def _tap(pubsub: PubSub, pattern: str, seeds: Callable[[], list[str]]) -> None:
    await pubsub.start_link()
    lines: asyncio.Queue[str] = asyncio.Queue(LINES_MAX)
    try:
        async with pubsub.listen(pattern=pattern, backlog_max=BACKLOG_MAX) as messages, asyncio.TaskGroup() as tasks:
            current_scheduler().routes[f"{KIND}:{pubsub.scope}"].decoder = _note_arrival
            tasks.create_task(_make_lines(messages, lines))
            tasks.create_task(_write_lines(lines))
            await _check_scope(pubsub.scope, await TappedNodes(seeds, tasks).start())
    except BaseExceptionGroup as errors:  # Python 3.11 also puts an exit signal into the group, such as of Ctrl-C
        raise errors.exceptions[0] from None


def _note_arrival(encoded: bytes) -> Arrived:
    """Stand in for the decoder, which lacks the classes. A message is read only if there is time to print it."""
    return time.time(), encoded


async def _check_scope(scope: str, nodes: list[str]) -> None:
    """Raise if none of ``nodes`` runs the PubSub. One that does not answer may run it."""
    if not nodes:
        raise UsageError("no node could be reached")
    answers = await asyncio.gather(*map(_scopes_of, nodes))
    if any(scopes is None or scope in scopes for scopes in answers):
        return
    others = sorted({each for scopes in answers for each in scopes or ()})
    hint = f"the scopes are {', '.join(map(repr, others))}" if others else "nor any other"
    raise ConfigError(f"no node runs the PubSub {scope!r}; {hint}")


async def _scopes_of(name: str) -> list[str] | None:
    try:
        registries = await inspect.at(name).registries()
    except ClusterError:
        return None
    return [each.name.removeprefix(f"{KIND}:") for each in registries if each.name.startswith(f"{KIND}:")]


# --- lines


async def _make_lines(messages: AsyncIterator[tuple[str, Arrived | Lagged]], lines: asyncio.Queue[str]) -> None:
    line_of = _text_line if sys.stdout.isatty() else _json_line
    async for topic, item in messages:
        if isinstance(item, Lagged):
            await lines.put(line_of(time.time(), topic, "lost", item.count or None))
        else:
            arrived_s, encoded = item
            await lines.put(line_of(arrived_s, topic, *_content_of(encoded)))


def _content_of(encoded: bytes) -> tuple[str, Any]:
    """Return the name and the value of the last field of a line."""
    try:
        return "message", masked(with_brief_arrays(readable_value(encoded)))
    except DecodeError as error:
        return "unreadable", error.problem
    except (TypeError, ValueError, RecursionError) as error:  # its text may show a secret
        return "unreadable", type(error).__name__


def _json_line(time_s: float, topic: str, field: str, value: Any) -> str:
    moment = datetime.fromtimestamp(time_s, UTC).isoformat(timespec="milliseconds").replace("+00:00", "Z")
    return to_json({"time": moment, "topic": topic, field: shown(value)})


def _text_line(time_s: float, topic: str, field: str, value: Any) -> str:
    if field == "message":
        text = sendable(written(value))
    elif field == "lost":
        text = "(broadcasts may have been lost)" if value is None else f"(lost broadcasts: {value:,})"
    else:
        text = f"(cannot be read: {value})"
    moment = datetime.fromtimestamp(time_s, UTC).astimezone().time().isoformat("milliseconds")
    return printable(f"{moment}  {topic}  {text}")


# --- output


async def _write_lines(lines: asyncio.Queue[str]) -> None:
    """Write the lines to stdout. Raises BrokenPipeError when its reader has gone, also if no further line comes."""
    thread = DaemonThreads(1, "zmqcluster-tap")
    while True:
        try:
            async with asyncio.timeout(CLOSED_PIPE_S):
                batch = [await lines.get()]
        except TimeoutError:
            _check_reader()
            continue
        batch += [lines.get_nowait() for _ in range(lines.qsize())]
        await asyncio.get_running_loop().run_in_executor(thread, _write, "".join(f"{line}\n" for line in batch))


def _write(text: str) -> None:
    """Write past ``sys.stdout``: a blocked thread would hold its lock, which Python needs at the exit."""
    rest = memoryview(text.encode(sys.stdout.encoding, "backslashreplace"))
    try:
        while rest:
            rest = rest[os.write(sys.stdout.fileno(), rest) :]
    except BrokenPipeError:
        raise
    except OSError as error:
        raise UsageError(f"the output cannot be written: {error.strerror}") from None


def _check_reader() -> None:
    output = select.poll()
    output.register(sys.stdout, 0)
    if any(events & (select.POLLERR | select.POLLHUP) for _, events in output.poll(0)):
        raise BrokenPipeError


TAP = Command("print the broadcasts of a PubSub", _configure, _perform, is_endless=lambda _: True)
