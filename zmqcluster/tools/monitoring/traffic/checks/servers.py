"""Servers that are down, or keep crashing. tools/monitoring/server_faults.py has what the nodes report."""

from collections.abc import Iterator

from zmqcluster.tools.monitoring.server_faults import CRASHES_MIN, WINDOW_S, ServerCrashes
from zmqcluster.tools.monitoring.text_table import duration
from zmqcluster.tools.monitoring.traffic.checks.finding import Finding, names_of
from zmqcluster.tools.monitoring.traffic.rows import Summary

WHY_DOWN = {"failed": "it has exceeded its restart limit", "waiting": "no node can start it"}


def down_servers(summary: Summary) -> Iterator[Finding]:
    for down in summary.down_children:
        text = f"the server {down.child!r} of {down.supervisor!r} is down, because {WHY_DOWN[down.state]}"
        crashes = [each for classes in summary.crashes.values() for each in classes if each.child == down.child]
        if crashes:
            text += f". {_last_crash(min(crashes, key=lambda each: each.age_s))}"
        text += f". See the log of {summary.programs.get(down.node, down.node)}"
        yield Finding("server_down", text, is_problem=True, name=down.child, nodes=(down.node,))


def crashing_servers(summary: Summary) -> Iterator[Finding]:
    """One finding for each class. A few crashes are only a note, because supervisors exist for those."""
    by_server: dict[str, dict[str, ServerCrashes]] = {}
    for node, classes in summary.crashes.items():
        for crashes in classes:
            if crashes.recent_count:
                by_server.setdefault(crashes.server, {})[node] = crashes
    down = {each.child for each in summary.down_children}
    for server, by_node in by_server.items():
        if all(each.child in down for each in by_node.values()):  # ``down_servers`` has said it
            continue
        is_problem = any(each.recent_count >= CRASHES_MIN for each in by_node.values())
        count = sum(each.recent_count for each in by_node.values())
        last = min(by_node.values(), key=lambda each: each.age_s)
        text = (
            f"the server {server} {'keeps crashing' if is_problem else 'has crashed'} on {names_of(summary, by_node)}: "
            f"{'once' if count == 1 else f'{count:,} times'} in {WINDOW_S // 60} minutes. {_last_crash(last)}"
        )
        if last.is_by_message:
            text += ". To reject a message without a crash, declare the exception with @zc.call(raises=...)"
        yield Finding("crashing_server", text, is_problem=is_problem, name=last.topic, nodes=tuple(by_node))


def _last_crash(crashes: ServerCrashes) -> str:
    text = f"The last crash, {duration(crashes.age_s)} ago, was {crashes.cause}"
    if crashes.line is not None:
        text += f" at {crashes.line}"
    if crashes.topic is not None:
        text += f", on a message to {crashes.topic!r}"
    elif crashes.is_by_message:
        text += ", on a request"
    return text
