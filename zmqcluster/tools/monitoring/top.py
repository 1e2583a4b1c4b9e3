"""Text screen of ``top``: a node, its supervision trees, and the processes with the longest message queues.

    top ──> hidden node ── calls ──> inspector of the node ──> NodeSnapshot ──> lines of text
                                                                        └─────> top_screen

``top_screen`` shows the same data if textual is installed.
"""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from datetime import datetime
from typing import Any, NamedTuple

from zmqcluster.errors import NoProcessError
from zmqcluster.ids import NodeName
from zmqcluster.support.shown_text import printable
from zmqcluster.tools.monitoring import inspect
from zmqcluster.tools.monitoring.hidden_node import connect_to, full_name_of, run_hidden_node
from zmqcluster.tools.monitoring.inspect import Branch, Event, NodeInfo, Order, OverloadInfo, ProcessInfo
from zmqcluster.tools.monitoring.text_table import columns, duration, listed, size
from zmqcluster.tools.monitoring.traffic.collect import traffic_at
from zmqcluster.tools.monitoring.traffic.hangs import LONG
from zmqcluster.tools.monitoring.traffic.report import (
    Details,
    Hang,
    NodeTraffic,
    ScopeDetails,
    ScopeTraffic,
    Subscribed,
    SubscriptionDetails,
)
from zmqcluster.tools.monitoring.worker_counts import KindCounts, shards_setting

PROCESSES_SHOWN = 20
CHILDREN_SHOWN = 10
EVENTS_SHOWN = 5
OVERLOAD_SHOWN = 5
NAMES_MAX = 4
ANSWER_S_MAX = 5.0
CHARACTERS_MAX = 60  # of a label
UNKNOWN_INCIDENTS = -1
NEW_LINE = "\n"
PROCESS_COLUMNS = ("PROCESS", "NAME", "STATUS", "QUEUED", "MEMORY", "LINKS", "CURRENT")
WORK = {
    "failed": "failed jobs",
    "held": "held jobs",
    "held mail": "held messages",
    "parked": "parked messages",
    "overdue mail": "overdue messages",
    "overdue": "overdue jobs and alarms",
    "suspected": "suspected jobs",
    "retrying": "retrying jobs",
    "suspended": "suspended jobs",
    "queued mail": "queued messages",
    "delayed mail": "delayed messages",
}

Fields = dict[str, Any]

SCOPES_SHOWN = 5
LINES_SHOWN = 5  # of each kind, in each scope


class NodeSnapshot(NamedTuple):
    """The data of one screen."""

    node: NodeInfo
    trees: Sequence[Branch]
    processes: Sequence[ProcessInfo]
    events: Sequence[Event] = ()  # the oldest first
    overload: Sequence[OverloadInfo] = ()  # the largest count first
    kinds: Sequence[KindCounts] = ()
    work: Sequence[Fields] = ()  # of each kind in the whole cluster: see workers/answers.py
    traffic: tuple[NodeTraffic, Details] | None = None


TakeSnapshot = Callable[[Order], Awaitable[NodeSnapshot]]  # with the processes in this order


def top(
    name: str,
    show_text: Callable[[str], None],
    *,
    every_s: float | None = None,
    **security: Any,
) -> None:
    """Pass the screen of the node ``name`` to ``show_text``, once or every ``every_s`` seconds until a signal arrives.

    Raises:
        as ``with_snapshots``.
    """

    async def show(take_snapshot: TakeSnapshot) -> None:
        while True:
            show_text("\n".join(screen(*await take_snapshot("queued"))))
            if every_s is None:
                return
            await asyncio.sleep(every_s)

    with_snapshots(name, show, **security)


def with_snapshots(name: str, show: Callable[[TakeSnapshot], Awaitable[None]], **security: Any) -> None:
    """Run ``show`` with a function that takes snapshots of the node ``name``.

    Args:
        name: a full node name, or, for a node of this host, the part before its ``@``.
        security: arguments of ``Node``: cluster, cookie, encryption.
    Raises:
        ConfigError: the name is malformed, or no node or several nodes of this host have it.
        ConnectionFailed: the node cannot be reached, or has another cookie.
        NoProcessError: the node runs no inspector.
    """
    target = full_name_of(name)
    run_hidden_node(_connect_and_show, show, target, peer=target, purpose="top", **security)


async def _connect_and_show(show: Callable[[TakeSnapshot], Awaitable[None]], target: NodeName) -> None:
    await connect_to(target)
    inspector = inspect.at(target)

    async def take_snapshot(order: Order) -> NodeSnapshot:
        try:
            node, trees, processes, report, overload, workers = await asyncio.gather(
                inspector.node(),
                inspector.tree(CHILDREN_SHOWN),
                inspector.processes(order, PROCESSES_SHOWN),
                inspector.report(),
                inspect.at(target).overload(),
                inspect.ask_about_workers(target, ("store",), ANSWER_S_MAX),
            )
        except NoProcessError:
            raise NoProcessError(f"{target}: it runs no inspector, start it with zc.run") from None
        kinds = [KindCounts._make(each[name] for name in KindCounts._fields) for each in workers.get("kinds", ())]
        work = await _open_work(target, workers)
        traffic = await traffic_at(target, ANSWER_S_MAX)
        return NodeSnapshot(node, trees, processes, report.events, overload, kinds, work, traffic)

    await show(take_snapshot)


async def _open_work(target: NodeName, store: Fields) -> list[Fields]:
    """Ask the node for the work of its own kinds and of the others in its store. ``store`` is its answer to "store"."""
    hosted = store.get("surveyed", {})
    listing = await inspect.ask_about_workers(target, ("work kinds",), ANSWER_S_MAX) if store.get("surveys_any") else {}

    async def ask(kind: str) -> Fields:
        # Without the incidents of the other nodes, a sum would outdate the counts of an open dashboard.
        answer = await inspect.ask_about_workers(target, ("work counts", kind, UNKNOWN_INCIDENTS), ANSWER_S_MAX)
        return {"kind": kind, "is_hosted": kind in hosted, **answer}

    work = await asyncio.gather(*map(ask, sorted({*hosted, *listing.get("stored", ())})))
    return [*work, {"kind": "other kinds", "is_hosted": True, **listing}] if "problem" in listing else work


def screen(
    node: NodeInfo,
    trees: Sequence[Branch],
    processes: Sequence[ProcessInfo],
    events: Sequence[Event] = (),
    overload: Sequence[OverloadInfo] = (),
    kinds: Sequence[KindCounts] = (),
    work: Sequence[Fields] = (),
    traffic: tuple[NodeTraffic, Details] | None = None,
) -> Iterator[str]:
    """Yield the lines of one screen, escaped."""
    yield from map(printable, summary(node, events, overload, kinds, work, traffic))
    yield ""
    for branch in trees:
        yield from map(printable, _branch(branch, ""))
    yield ""
    yield from columns(PROCESS_COLUMNS, [process_cells(process) for process in processes])
    if len(processes) < node.processes:
        yield f"... and {node.processes - len(processes)} more with equal or shorter queues"


def summary(
    node: NodeInfo,
    events: Sequence[Event] = (),
    overload: Sequence[OverloadInfo] = (),
    kinds: Sequence[KindCounts] = (),
    work: Sequence[Fields] = (),
    traffic: tuple[NodeTraffic, Details] | None = None,
) -> Iterator[str]:
    """Yield the lines about the node as a whole, with the last of its events."""
    yield f"{node.name}  os pid {node.os_pid}  {node.processes} processes  {node.dropped_messages} dropped messages"
    errors = ", ".join(f"{count} {name}" for name, count in sorted(node.counters.items()) if count)
    if errors:
        yield f"protocol errors: {errors}"
    if overload:
        counts = ", ".join(f"{each.count} {each.reason} ({each.subject})" for each in overload[:OVERLOAD_SHOWN])
        more = f", and {len(overload) - OVERLOAD_SHOWN} more" if len(overload) > OVERLOAD_SHOWN else ""
        yield f"overload since startup: {counts}{more}"
    if traffic is not None:
        yield from traffic_lines(*traffic)
    for peer in node.peers:
        totals = f"sent {size(peer.sent_bytes)}, received {size(peer.received_bytes)}"
        yield f"  connected to {peer.node}: {totals}, waiting {size(peer.buffered_bytes)}"
    for kind in kinds:
        yield from _kind_lines(kind)
    for each in work:
        yield from _work_line(each)
    for registry in node.registries:
        yield f"  registry {registry.name} ({registry.kind}): {registry.count}"
    for event in events[-EVENTS_SHOWN:]:
        at = datetime.fromtimestamp(event.clock_ms / 1000)
        yield f"  {at:%H:%M:%S} {event.about} {event.text.partition(NEW_LINE)[0]}"


def _work_line(work: Fields) -> Iterator[str]:
    """Yield a line unless the kind is known to have no open work."""
    counts = work.get("counts", {})
    more: dict[str, str] = dict.fromkeys(work.get("lower_bounds", ()), "+")
    parts = [f"{label} {counts[key]:,}{more.get(key, '')}" for key, label in WORK.items() if counts.get(key)]
    if "problem" in work:
        parts = [f"unknown, {work['problem']}"]
    if parts:
        where = "" if work["is_hosted"] else " (not run on this node)"
        yield f"  work of {work['kind']}{where}: {', '.join(parts)}"


def _kind_lines(kind: KindCounts) -> Iterator[str]:
    shards = f" in {kind.shards:,} of {kind.in_use:,} shards" if kind.in_use and not kind.former else ""
    limit = "" if kind.max_awake is None else f", max_awake {kind.max_awake:,}, {kind.evicted:,} evicted"
    yield f"  workers {kind.kind}: {kind.awake:,} awake{shards}{limit}"
    if kind.former:
        yield f"    switching from {listed([*map(shards_setting, kind.former)])} to {shards_setting(kind.in_use)}"
    if kind.differing or kind.configured != kind.in_use:
        others = f", unlike {listed(sorted(kind.differing), NAMES_MAX)}" if kind.differing else ""
        yield f"    {shards_setting(kind.in_use)} is in use; this node has {shards_setting(kind.configured)}{others}"


def branch_title(branch: Branch) -> str:
    """Return the line of a supervised process."""
    title = " ".join(dict.fromkeys(filter(None, (branch.id, *branch.names))))
    state = "" if branch.state == "running" else f"  {branch.state}"
    unlisted = f"  {branch.left_out:,} awake" if branch.left_out and not branch.children else ""  # in a shard
    return f"{branch.label or '-'}{f' ({title})' if title else ''}{state}{unlisted}"


def _branch(branch: Branch, indent: str) -> Iterator[str]:
    yield f"{indent}{branch_title(branch)}"
    for child in branch.children:
        yield from _branch(child, indent + "  ")
    if branch.left_out and branch.children:
        yield f"{indent}  ... and {branch.left_out} more"


def process_cells(process: ProcessInfo) -> tuple[str, ...]:
    """Return the row of a process, see ``PROCESS_COLUMNS``."""
    name = " ".join(process.names) or process.label
    return (
        f"{process.pid.id & 0xFFFFFFFF}.{process.pid.id >> 32}",
        name if len(name) <= CHARACTERS_MAX else f"{name[:CHARACTERS_MAX]}…",
        process.status,
        str(process.queued),
        size(process.memory_bytes),
        str(len(process.links)),
        process.current or "",
    )


# --- the lines about what a node subscribes to, publishes, serves and requests


def traffic_lines(traffic: NodeTraffic, all_details: Details) -> Iterator[str]:
    """Yield the lines, not yet escaped. Scopes with hangs, losses or a backlog come first."""
    scopes = [(each, all_details[each.scope]) for each in traffic.scopes]
    scopes.sort(key=lambda each: (len(each[1].hangs), _unread_count(each[0])), reverse=True)
    for scope, details in scopes[:SCOPES_SHOWN]:
        yield f"  scope {scope.scope!r}"
        for kind in (
            map(_hang, details.hangs),
            _subscriptions(scope, details),
            _published(scope),
            _served(scope, details),
            _requested(scope, details),
        ):
            lines = list(kind)
            for line in lines[:LINES_SHOWN]:
                yield f"    {line}"
            if len(lines) > LINES_SHOWN:
                yield "    ... and more: see the command topics"
    if len(scopes) > SCOPES_SHOWN:
        yield "  ... and more scopes: see the command topics"


def _unread_count(scope: ScopeTraffic) -> int:
    return sum(each.backlog + each.dropped + each.missed + each.rejected for each in scope.subscribed)


def _hang(hang: Hang) -> str:
    function = "the service" if hang.subscription is None else "the handler of"
    text = f"{'may hang' if hang.evidence == LONG else 'hangs'} in {function} {hang.name!r} for {duration(hang.age_s)}"
    return text if hang.line is None else f"{text}, at {hang.line}"


def _subscriptions(scope: ScopeTraffic, details: ScopeDetails) -> Iterator[str]:
    by_number = {each.number: each for each in details.subscriptions}
    for each in scope.subscribed:
        yield _subscription(each, by_number.get(each.number, SubscriptionDetails(each.number)))


def _subscription(subscribed: Subscribed, details: SubscriptionDetails) -> str:
    topics = [subscribed.topic, *(topic for topic, _ in details.further_filters)]
    title = f"subscribes to {listed([*map(repr, topics)], LINES_SHOWN)}"
    if subscribed.queue is not None:
        title += f" in the queue {subscribed.queue!r}"
    if subscribed.latest:
        title += " (latest only)"
    parts = []
    if subscribed.received is not None:
        parts.append(f"{subscribed.received:,} received")
    parts.append(f"{subscribed.backlog:,} waiting ({size(subscribed.backlog_bytes)})")
    losses = {
        "dropped": subscribed.dropped,
        "lost on the way": subscribed.missed,
        "of the wrong type": subscribed.rejected,
    }
    parts += [f"{count:,} {label}" for label, count in losses.items() if count]
    unknown_count = sum(each.unknown_count for each in details.gaps)
    if unknown_count:
        parts.append(f"{unknown_count:,} {'gap' if unknown_count == 1 else 'gaps'} of unknown size")
    return f"{title}: {', '.join(parts)}"


def _published(scope: ScopeTraffic) -> Iterator[str]:
    for each in scope.published:
        total = f"{each.count:,} so far ({size(each.size_bytes)})"
        yield f"publishes {each.name!r}: {total}, the last {duration(each.idle_s)} ago"


def _served(scope: ScopeTraffic, details: ScopeDetails) -> Iterator[str]:
    """The details list the servers in the same order."""
    for each, server in zip(scope.served, details.servers, strict=False):
        parts = []
        if server.running:
            parts.append(f"{server.running:,} running (the oldest for {duration(server.oldest_s)})")
        if each.backlog or not parts:
            parts.append(f"{each.backlog:,} waiting")
        yield f"serves {each.name!r}: {', '.join(parts)}, {each.failed:,} failed"


def _requested(scope: ScopeTraffic, details: ScopeDetails) -> Iterator[str]:
    sent: Counter[str] = Counter()
    for each in scope.requested:
        if each.node:
            sent[each.name] += each.count
        else:
            yield f"requests {each.name!r}: found no server {duration(each.idle_s)} ago"
    for name, count in sent.most_common():
        timeouts = sum(each.count for each in details.timeouts if each.name == name)
        yield f"requests {name!r}: {count:,} so far" + (f", {timeouts:,} timed out" if timeouts else "")
