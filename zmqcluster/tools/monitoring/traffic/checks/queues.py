"""Messages of stored queues that no program will handle unless somebody acts."""

from collections.abc import Iterator

from zmqcluster.support.constants import QUEUE_COUNT_MAX
from zmqcluster.support.own_command import own_command
from zmqcluster.tools.monitoring.text_table import capped_count, duration, listed
from zmqcluster.tools.monitoring.traffic.checks.finding import NAMES_MAX, Finding, caveat, names_of
from zmqcluster.tools.monitoring.traffic.rows import Summary


def failed_messages(summary: Summary) -> Iterator[Finding]:
    for row in summary.stored_queues.rows:
        queue = row.queue
        if not queue.failed:
            continue
        text = f"the stored queue {queue.name!r} in {queue.scope!r} has given up on {_messages(queue.failed)}"
        if queue.error:
            text += f" ({queue.error})"
        if queue.is_ordered:
            text += ". It is ordered, so it has stopped"
        if row.store_file is None:
            text += ". To see, retry or drop failed messages, run this with the settings of your programs or --store"
            command = own_command("queues")
        else:
            text += ". To see, retry or drop failed messages, run"
            command = own_command("queues", "--store", row.store_file)
        nodes = tuple(row.members)
        yield Finding(
            "failed_messages", text, is_problem=True, scope=queue.scope, name=queue.name, nodes=nodes, command=command
        )


def failing_consumers(summary: Summary) -> Iterator[Finding]:
    for node, consumers in summary.stored_queues.consumers.items():
        for scope, queue in sorted({(each.scope, each.queue) for each in consumers if each.is_failing}):
            text = (
                f"{summary.programs.get(node, node)} fails every message of the stored queue {queue!r} in {scope!r}, "
                "so it leaves most retries to any other consumers. See its log, and restart it if the cause is in that "
                "program"
            )
            yield Finding("failing_consumer", text, is_problem=True, scope=scope, name=queue, nodes=(node,))


def backlogs_without_members(summary: Summary) -> Iterator[Finding]:
    """A node that has not answered with its count is missing from ``members``, but has named its consumers."""
    overview = summary.stored_queues
    consumed = {(each.scope, each.queue) for node in overview.uncounted for each in overview.consumers.get(node, ())}
    for row in overview.rows:
        queue = row.queue
        backlog = queue.waiting + queue.running  # a member that was killed leaves its messages running
        if (backlog or row.delayed or queue.failed) and not row.members and (queue.scope, queue.name) not in consumed:
            text = f"no program consumes the stored queue {queue.name!r} in {queue.scope!r}"
            text += caveat(summary, queue.scope)
            if backlog:
                text += f". It has {_messages(backlog)}, and the oldest has waited for {duration(queue.oldest_s)}"
            elif row.delayed:
                text += f". It has {_messages(row.delayed)} with a delay"
            command = ""
            if row.store_file is not None and not queue.failed:  # the file may be of a program that has long ended
                text += ". To see or delete the queue, run"
                command = own_command("queues", "--store", row.store_file)
            yield Finding(
                "no_member", text, is_problem=True, scope=queue.scope, name=queue.name, nodes=(), command=command
            )


def unmatched_messages(summary: Summary) -> Iterator[Finding]:
    overview = summary.stored_queues
    examples = [f"{topic!r} in {scope!r}" for scope, topic in overview.unmatched_topics]
    if examples:
        text = (
            f"no stored queue has matched {_messages(overview.unmatched)}, such as {listed(examples[:NAMES_MAX])}. "
            "Is the topic mistyped, or has its consumer never run?"
        )
        yield Finding("unmatched_messages", text, is_problem=True, nodes=())


def bypassed_queues(summary: Summary) -> Iterator[Finding]:
    """If the topic has subscribers or is retained, ``publish`` may be what was meant."""
    for topic in summary.topics:
        if topic.bypassers:
            text = (
                f"the stored queue {min(topic.stored_queues)!r} does not get {topic.name!r} in {topic.scope!r} from "
                f"{names_of(summary, topic.bypassers)}, because publish() stores nothing. Was enqueue() meant?"
            )
            is_lost = not (topic.subscribers or topic.is_retained)
            nodes = tuple(topic.bypassers)
            yield Finding("bypassed_queue", text, is_problem=is_lost, scope=topic.scope, name=topic.name, nodes=nodes)


def uncounted_queues(summary: Summary) -> Iterator[Finding]:
    for node, problem in summary.stored_queues.uncounted.items():
        state = f"cannot count the stored queues: {problem}" if problem else "is still counting the stored queues"
        text = f"{summary.programs.get(node, node)} {state}"
        yield Finding("uncounted_queues", text, is_problem=bool(problem), nodes=(node,))
    for text in summary.stored_queues.unknown.values():
        yield Finding("unknown_queues", text, is_problem=False, nodes=())


def _messages(count: int) -> str:
    return "1 message" if count == 1 else f"{capped_count(count, QUEUE_COUNT_MAX)} messages"
