"""Sentences about what is wrong in a cluster, the worst first; or that all is well."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import combinations

from zmqcluster.durable.once.once import SKIPPED_CALLS
from zmqcluster.tools.dashboard.merged_events import crash_class, overload_count, overload_text
from zmqcluster.tools.dashboard.view import (
    NAMES_MAX,
    UNTYPED,
    BusView,
    CallRow,
    EventRow,
    KindRow,
    NodeRow,
    QueueRow,
    Sentence,
    StoreRow,
    WorkRow,
)
from zmqcluster.tools.monitoring.server_faults import WINDOW_S
from zmqcluster.tools.monitoring.text_table import duration, listed
from zmqcluster.tools.monitoring.worker_counts import shards_setting
from zmqcluster.tools.web.edge import Edge

SHOWN = 5
LONG_QUEUE = 50
SLOW_COMMIT_S = 0.5
FAILED_MIN = 5  # calls of a method; single failures, such as refusals, are normal
ONGOING_S = 3  # a node reports an overload once a second, and is polled as often
NAME_MAX, REASON_MAX = 60, 120  # characters
LEVELS = ("bad", "look", "good")
STATES = {
    "stalled": "the event loop is blocked.",
    "suspect": "recent heartbeats are missing.",
    "silent": "frozen, busy, or without an inspector.",
    "unreachable": "the dashboard cannot connect, but other nodes can.",
}
TRIES_MIN = 3  # of a step; single retries are normal
LONG_WAIT_S = 900  # for a limit; as in the alert ZmqclusterLimitBacklog
OPEN_WORK = {
    "failed": ("One job has failed", "jobs have failed"),
    "held": ("One job is held", "jobs are held"),
    "held mail": ("One job or message is held before its start", "jobs or messages are held before their start"),
    "parked": ("One message is parked", "messages are parked"),
    "suspected": ("One job is suspected of killing nodes", "jobs are suspected of killing nodes"),
    "overdue mail": ("One job or message is overdue to start", "jobs or messages are overdue to start"),
    "overdue": ("One job or alarm is overdue", "jobs or alarms are overdue"),
    "retrying": ("One job is retrying a step", "jobs are retrying a step"),
}
MAY_PASS = ("suspected", "overdue mail", "overdue", "retrying")  # without a repair
NEED_A_HOST = ("queued mail", "overdue mail", "overdue", "retrying", "suspended", "suspected")
GIVEN_UP = "supervisor.child_failed"
MOMENTARY = ("stalled", "suspect")  # states that a busy machine often has for a fraction of a second


def sentences(
    nodes: Sequence[NodeRow],
    edges: Sequence[Edge],
    queues: Sequence[QueueRow],
    calls: Sequence[CallRow],
    crashes: Sequence[EventRow],
    overloads: Sequence[EventRow],
    clock_ms: int,
    stores: Sequence[StoreRow] = (),
    kinds: Sequence[KindRow] = (),
    work: Sequence[WorkRow] = (),
    clients: Sequence[NodeRow] = (),
    *,
    bus: BusView,
    has_workers: bool,
    repeated: Mapping[str, Sequence[EventRow]],
) -> list[Sentence]:
    """Return the summary at the top of the page.

    Args:
        clients: those that run, and the lost programs that have not been restarted.
        crashes: the events of the last minute about crashed servers.
        overloads: the events of recent overloads, one of each node.
        repeated: the recent losses of each program that keeps going down.
    """
    needed = nodes if has_workers else [*nodes, *clients]  # a bus can consist of clients alone
    if all(node.state == "down" for node in needed):
        why = "all known nodes are down, replaced, or cut off from the dashboard."
        unreached = Sentence("bad", "No node can be reached:", why, kind="unreachable")
        return [unreached, *_of_repeated(repeated, clock_ms), *_of_lost(needed, False), *bus.queue_problems][:SHOWN]
    if bus.explains_failures:
        calls = [each for each in calls if each.method != UNTYPED]
    judged = [each for each in clients if each.has_bus or not has_workers or each.state in ("up", "stalled")]
    found = [
        *_of_repeated(repeated, clock_ms),
        *_of_lost(nodes, has_workers),
        *_of_lost(judged, has_workers=False),
        *_of_nodes([*nodes, *judged]),
        *_of_cuts(nodes, edges),
        *_of_stores(stores),
        *_of_unhosted(work),
        *_of_work([each for each in work if each.kind != SKIPPED_CALLS]),
        *_of_skipped_calls(work),
        *_of_limits(work),
        *_of_kinds(kinds),
        *_first_of_each_kind(bus.problems),
        *_of_overloads(overloads, clock_ms),
        *_of_calls(calls),
        *_of_crashes(crashes),
        *_of_queues(queues),
        *_of_unknown_work(work),
    ]
    if not found and not has_workers:
        return [Sentence("good", "All is well:", _programs(nodes, clients))]
    if not found:
        return [Sentence("good", "All is well:", _census(nodes) + _connected(clients))]
    return sorted(found, key=lambda each: LEVELS.index(each.level))[:SHOWN]


def _census(nodes: Sequence[NodeRow]) -> str:
    if len(nodes) == 1:
        return f"one node runs, {_run(_workers(nodes))}."
    return f"{len(nodes)} nodes see each other, {_run(_workers(nodes))}."


def _programs(nodes: Sequence[NodeRow], clients: Sequence[NodeRow]) -> str:
    if len(nodes) > 1:
        return f"{len(nodes)} nodes see each other.{_connected(clients)}"
    count = len(nodes) + len(clients)
    if count == 1:
        return "one program runs."
    return f"{count:,} programs run."


def _connected(clients: Sequence[NodeRow]) -> str:
    if not clients:
        return ""
    return " One client is connected." if len(clients) == 1 else f" {len(clients):,} clients are connected."


def _workers(nodes: Iterable[NodeRow]) -> int:
    return sum(node.workers or 0 for node in nodes)


def _run(workers: int) -> str:
    return "one worker runs" if workers == 1 else f"{workers:,} workers run"


def _of_lost(nodes: Sequence[NodeRow], has_workers: bool) -> Iterator[Sentence]:
    lost = sorted((node for node in nodes if node.state == "down"), key=lambda node: node.gone_s or 0)
    if lost:
        last = ", the last" if len(lost) > 1 else ""
        running = len(nodes) - len(lost)
        others = "the other node" if running == 1 else f"the other {running}"
        more = []
        if has_workers:
            more.append(f"{_run(_workers(nodes)).capitalize()} on {others}.")
        if len(lost) == 1:
            more.append(lost[0].gone_why)
        yield Sentence(
            "bad",
            f"{listed([node.name for node in lost], NAMES_MAX)} went down{last} {ago(lost[0].gone_s or 0)}.",
            " ".join(more).rstrip(),
            kind="went_down",
        )


def _of_repeated(repeated: Mapping[str, Sequence[EventRow]], clock_ms: int) -> Iterator[Sentence]:
    for name, losses in repeated.items():
        last = f"{ago(max(0, clock_ms - losses[-1].clock_ms) / 1000)}, {losses[-1].text.removeprefix('went down: ')}"
        more = f"at least {len(losses):,} times in {WINDOW_S // 60} minutes. The last time, {last}."
        yield Sentence("bad", f"{name} keeps going down:", more, kind="went_down")


def _of_nodes(nodes: Sequence[NodeRow]) -> Iterator[Sentence]:
    for state, why in STATES.items():
        if found := [node for node in nodes if node.state == state and not _has_just_begun(node)]:
            who = f"{listed([node.name for node in found], NAMES_MAX)} {'is' if len(found) == 1 else 'are'}"
            yield Sentence("look", f"{who} {state}:", f"{why}{_part(found, nodes)}", kind="unreachable")
    for node in nodes:
        if node.ahead_s:
            side = "ahead of" if node.ahead_s > 0 else "behind"
            yield Sentence(
                "look",
                f"The clock of {node.name} is {abs(node.ahead_s):,.0f} s {side} the dashboard's:",
                "synchronize both with NTP. Time decides which of two registrations of a name is kept.",
            )


def _has_just_begun(node: NodeRow) -> bool:
    return node.state in MOMENTARY and set(node.states_then[-2:-1]) <= {"up"}


def _part(found: Sequence[NodeRow], nodes: Sequence[NodeRow]) -> str:
    """Say how many workers are on the nodes ``found``, or were when these answered last."""
    if not (count := _workers(found)):
        return ""
    who, verb = ("It", "runs") if len(found) == 1 else ("They", "run")
    return f" {who} {verb if found[0].state in MOMENTARY else 'ran'} {count:,} of the {_workers(nodes):,} workers."


def _of_cuts(nodes: Sequence[NodeRow], edges: Sequence[Edge]) -> Iterator[Sentence]:
    running = {node.name: node for node in nodes if node.state == "up"}  # the peer lists of the others may be stale
    sides = connected_groups([*running], edges)
    if len(sides) > 1:
        counts = [_workers(running[name] for name in side) for side in sides]
        twice = " Some may run twice." if sum(map(bool, counts)) > 1 else ""
        workers = (
            f" They run {listed([f'{count:,}' for count in counts], NAMES_MAX)} workers.{twice}" if any(counts) else ""
        )
        more = f"{' | '.join(map(' '.join, sides))}.{workers}"
        yield Sentence("bad", "The network is partitioned:", more, kind="partition")
        return
    known = {frozenset((edge.one, edge.other)) for edge in edges}
    for one, other in combinations(running, 2):
        if frozenset((one, other)) not in known:
            yield Sentence("bad", f"{one} and {other} do not see each other,", "though others see both.")


def connected_groups(names: Sequence[str], edges: Sequence[Edge]) -> list[list[str]]:
    """Return the groups of nodes that are connected, also through others."""
    side_of = {name: [name] for name in names}
    for edge in edges:
        one, other = side_of.get(edge.one), side_of.get(edge.other)
        if one is not None and other is not None and one is not other:
            one += other
            side_of.update(dict.fromkeys(other, one))
    return [side for name, side in side_of.items() if side[0] == name]


def _of_stores(stores: Sequence[StoreRow]) -> Iterator[Sentence]:
    if troubled := [each for each in stores if each.trouble]:
        waiting = sum(each.backlog for each in stores)
        backlog = "One worker waits" if waiting == 1 else f"{waiting:,} workers wait"
        trouble = min((each.trouble for each in troubled), key=len)  # the others repeat it, and name the reporter
        yield Sentence("bad", "The store is in trouble:", f"{trouble} {backlog} for a commit." if waiting else trouble)
    elif slow := {each.node: each.median_s for each in stores if each.median_s and each.median_s > SLOW_COMMIT_S}:
        more = f"a commit takes {max(slow.values()):.1f} s on {listed([*slow], NAMES_MAX)}."
        yield Sentence("look", "The store is slow:", more)


def _of_unhosted(work: Sequence[WorkRow]) -> Iterator[Sentence]:
    if kinds := [_brief(each.kind) for each in work if not each.is_hosted and any(map(each.counts.get, NEED_A_HOST))]:
        more = "work waits in the store until a node starts these Workers."
        yield Sentence("bad", f"No node runs {listed(kinds, NAMES_MAX)}:", more, "#jobs")


def _of_work(work: Sequence[WorkRow]) -> Iterator[Sentence]:
    for status, (one, many) in OPEN_WORK.items():
        rows = [each for each in work if each.counts.get(status) and (status != "retrying" or each.tries >= TRIES_MIN)]
        if count := sum(each.counts[status] for each in rows):
            what = one if count == 1 else f"{count:,} {many}"
            if any(status in each.lower_bounds for each in rows):
                what = f"At least {what[0].lower()}{what[1:]}"
            kinds = listed([_brief(each.kind) for each in rows], NAMES_MAX)
            more = f"in {kinds}.{_killer(rows, status)}"
            yield Sentence("look" if status in MAY_PASS else "bad", what, more, "#jobs")


def _killer(rows: Sequence[WorkRow], status: str) -> str:
    """Name the job with this status that is most likely to kill nodes, if there is one."""
    killers = [each.killers[status] for each in rows if status in each.killers]
    if not killers:
        return ""
    job = max(killers, key=lambda each: each["losses"])
    return f" The job {_brief(job['name'])} of {_brief(job['key'])!r} was lost with its node {job['losses']} times."


def _of_skipped_calls(work: Sequence[WorkRow]) -> Iterator[Sentence]:
    count = sum(each.counts.get("parked", 0) for each in work if each.kind == SKIPPED_CALLS)
    if count:
        what = "One call was skipped:" if count == 1 else f"{count:,} calls were skipped:"
        yield Sentence("look", what, "a key came again with other arguments, and got the first reply.", "#jobs")


def _of_limits(work: Sequence[WorkRow]) -> Iterator[Sentence]:
    for limit in (each.limit for each in work if each.limit):
        name, status, wait_s = _brief(limit["name"]), limit["status"], limit["oldest_wait_s"]
        more = f"its oldest request has waited for {duration(wait_s)}." if wait_s else "no request waits."
        if status in ("stalled", "paused"):
            yield Sentence("bad" if status == "stalled" else "look", f"The limit {name} is {status}:", more, "#jobs")
        elif wait_s > LONG_WAIT_S:
            yield Sentence("look", f"The limit {name} has a backlog of {limit['backlog']:,}:", more, "#jobs")


def _of_unknown_work(work: Sequence[WorkRow]) -> Iterator[Sentence]:
    if rows := [each for each in work if each.problem]:
        kinds = listed([_brief(each.kind) for each in rows if each.kind] or ["the store"], NAMES_MAX)
        yield Sentence("look", f"The jobs and mail of {kinds} are unknown:", f"{rows[0].problem}.")


def _of_kinds(kinds: Sequence[KindRow]) -> Iterator[Sentence]:
    for kind in kinds:
        nodes: dict[int, list[str]] = {}
        for node, shards in kind.configured.items():
            nodes.setdefault(shards, []).append(node)
        *former, in_use = map(shards_setting, kind.in_use)
        if former:
            more = f"from {listed(former)} to {in_use}. Its workers stop gracefully, and start again when needed."
            yield Sentence("look", f"{_brief(kind.kind)} is switching", more)
        elif len(nodes) > 1:
            settings = "; ".join(f"{shards_setting(n)} on {listed(names, NAMES_MAX)}" for n, names in nodes.items())
            more = f"{settings}. Until all agree, {in_use} stays in use."
            yield Sentence("look", f"Nodes differ in the shards of {_brief(kind.kind)}:", more)


def _first_of_each_kind(problems: Sequence[Sentence]) -> Iterable[Sentence]:
    """Twenty slow subscribers must not hide another problem. The page lists the others below its topics."""
    firsts: dict[str, Sentence] = {}
    for problem in problems:
        firsts.setdefault(problem.what, problem)
    return firsts.values()


def _of_overloads(overloads: Sequence[EventRow], clock_ms: int) -> Iterator[Sentence]:
    """One sentence for each subject and reason, with the sum of all nodes; the largest first."""
    alike: dict[tuple[str, str], list[EventRow]] = {}
    for event in overloads:
        alike.setdefault((event.about, event.kind), []).append(event)
    for (subject, _), events in sorted(alike.items(), key=lambda each: -overload_count(each[1])):
        last = events[-1]
        what = overload_text(events)
        where = listed(sorted({node for event in events for node in event.by}), NAMES_MAX)
        quiet_s = (clock_ms - max(event.clock_ms for event in events)) / 1000
        when = "ongoing" if quiet_s < ONGOING_S else f"last seen {ago(quiet_s)}"
        yield Sentence(last.level, f"{_brief(subject)}: {what}.", f"On {where}, {when}. {last.detail}")


def _of_calls(calls: Sequence[CallRow]) -> Iterator[Sentence]:
    for call in calls:
        if call.timeouts:
            more = f"{call.timeouts:,} of {call.count:,} in the last minute timed out or were refused as Overloaded."
            yield Sentence("bad", f"Calls to {call.method} fail:", more)
        elif call.failed >= max(FAILED_MIN, call.count / 2) and not call.method.startswith("Inspector."):
            more = f"{call.failed:,} of {call.count:,} in the last minute raised an error."
            yield Sentence("look", f"Calls to {call.method} fail:", more)


def _of_crashes(crashes: Sequence[EventRow]) -> Iterator[Sentence]:
    """A supervisor that gives up a child reports its last crash again, under the child's id alone."""
    own = [event for event in crashes if event.kind != GIVEN_UP]
    crashes = [
        event
        for event in crashes
        if event.kind != GIVEN_UP or not any(f" {each.about}".endswith(f" {event.about}") for each in own)
    ]
    if crashes:
        who = list(dict.fromkeys(event.about for event in crashes))
        by_class: dict[str, list[EventRow]] = {}
        for event in crashes:
            by_class.setdefault(crash_class(event), []).append(event)
        if len(by_class) == 1:
            more = f"{_times(crashes)} in the last minute, {_why(crashes[-1])}."
        else:
            most = sorted(by_class.values(), key=lambda events: -sum(each.times for each in events))
            causes = "; ".join(f"{_times(events)} {_why(events[-1])}" for events in most[:NAMES_MAX])
            more = f"{_times(crashes)} in the last minute: {causes}{'; and others' if most[NAMES_MAX:] else ''}."
        yield Sentence("look", f"{listed([*map(_brief, who)], NAMES_MAX)} crashed:", more)


def _times(crashes: Sequence[EventRow]) -> str:
    times = sum(event.times for event in crashes)
    return "once" if times == 1 else f"{times:,} times"


def _why(event: EventRow) -> str:
    return _brief(event.text.removeprefix("crashed: ").partition("\n")[0].rstrip("."), REASON_MAX)


def _brief(text: str, characters_max: int = NAME_MAX) -> str:
    """Return ``text`` without its middle if it is long. The tables and events have all of it."""
    if len(text) <= characters_max:
        return text
    tail = characters_max // 3
    return f"{text[: characters_max - tail]}…{text[-tail:]}"


def _of_queues(queues: Sequence[QueueRow]) -> Iterator[Sentence]:
    for queue in queues:
        if queue.queued >= LONG_QUEUE and queue.growth > 0:
            more = f"{queue.queued:,} messages are queued, growing by {queue.growth:,.0f}/s."
            yield Sentence("look", f"{_brief(queue.process)} on {queue.node} falls behind:", more)


def ago(seconds: float) -> str:
    if seconds < 90:
        return f"{seconds:.0f} s ago"
    return f"{seconds / 60:.0f} min ago"
