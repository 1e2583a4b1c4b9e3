"""Subscribers that are slow or late, do not read, have had gaps, or get values of the wrong type.

Rule: a backlog has one finding. A handler that hangs comes first, then that nobody reads, then that the reader is slow.
"""

from collections.abc import Iterator

from zmqcluster.tools.monitoring.text_table import duration, listed, size
from zmqcluster.tools.monitoring.traffic.checks.finding import NAMES_MAX, RECENT_S, Finding, names_of, topics_of
from zmqcluster.tools.monitoring.traffic.details import Gaps
from zmqcluster.tools.monitoring.traffic.rows import SubscriptionRow, Summary

BACKLOG_MIN = 3
MAILBOX_MIN = 100
UNREAD_S = 10.0  # a reader that has taken messages before may be busy with one for so long
GAPS_NOTED_S = 3600.0  # older gaps are only in the tables
CAUSES = {
    "slow": "it or its connection was too slow for {}",
    "invalid": "a value of {} could not be read",
    "lost": "it missed messages that {} could not send again",
    "unreachable": "{} was unreachable",
    "crashed": "{} crashed",
}
MEMBER_CAUSES = ("lost", "unreachable")  # the loss of a queue's member has these too, and names no publisher


def wrong_types(summary: Summary) -> Iterator[Finding]:
    for each in summary.subscriptions:
        last = each.now.rejection
        if last is not None:
            text = (
                f"{summary.programs[each.node]} skips messages of the wrong type ({each.now.rejected:,} so far). "
                f"The last came from {summary.programs[last.publisher]} to {last.topic!r} in {each.scope!r}, "
                f"{duration(last.age_s)} ago: {last.problem}"
            )
            nodes = (each.node, last.publisher)
            is_recent = last.age_s < RECENT_S
            yield Finding("wrong_type", text, is_problem=is_recent, scope=each.scope, name=last.topic, nodes=nodes)


def late_subscribers(summary: Summary) -> Iterator[Finding]:
    topics = {(each.scope, each.name): each for each in summary.topics}
    for each in summary.subscriptions:
        if each.now.received != 0 or each.now.missed or each.now.queue is not None:
            continue
        matched = [topics[each.scope, name] for name in each.topics]
        last = min(matched, key=lambda topic: topic.idle_s, default=None)
        if last is not None and last.publishers and last.per_s == 0:
            text = (
                f"the subscription of {summary.programs[each.node]} to {topics_of([each])} in {each.scope!r} has "
                f"got nothing, because the last message was {duration(last.idle_s)} ago, probably before it began"
            )
            nodes = (each.node,)
            yield Finding("late_subscriber", text, is_problem=False, scope=each.scope, name=each.now.topic, nodes=nodes)


# --- backlogs


def slow_subscribers(summary: Summary) -> Iterator[Finding]:
    """A subscription that only makes its publishers wait is working as intended, so that is a note."""
    for each in filter(_is_slow, _without_hangs(summary)):
        if _is_unread(each):
            continue
        now = each.now
        is_problem = each.may_drop or (each.before is not None and now.dropped > each.before.dropped)
        program = summary.programs[each.node]
        subject = f"{topics_of([each])} in {each.scope!r}"
        backlog = f"{now.backlog:,} messages ({size(now.backlog_bytes)}) wait"
        if is_problem:
            text = f"{program} reads {subject} too slowly: {backlog}, and {now.dropped:,} were dropped"
        else:
            text = f"{program} is behind in {subject}: {backlog}. Their publishers wait for room, so none is dropped"
        nodes = (each.node,)
        yield Finding("slow_subscriber", text, is_problem=is_problem, scope=each.scope, name=now.topic, nodes=nodes)


def unread_subscriptions(summary: Summary) -> Iterator[Finding]:
    """One for each scope."""
    groups: dict[str, list[SubscriptionRow]] = {}
    for each in filter(_is_unread, _without_hangs(summary)):
        groups.setdefault(each.scope, []).append(each)
    for scope, rows in groups.items():
        nodes = tuple(sorted({each.node for each in rows}))
        which = "the subscription" if len(rows) == 1 else f"{len(rows):,} subscriptions"
        text = f"nobody reads {which} of {names_of(summary, nodes)} to {topics_of(rows)} in {scope!r}: "
        text += f"{sum(each.now.backlog for each in rows):,} messages wait"
        times_s = [each.unread_s for each in rows if each.unread_s is not None]
        if times_s:
            text += f", for up to {duration(max(times_s))}"
        text += f", and {sum(each.now.dropped for each in rows):,} were dropped"
        yield Finding("unread_subscriptions", text, is_problem=True, scope=scope, name=rows[0].now.topic, nodes=nodes)


def _without_hangs(summary: Summary) -> list[SubscriptionRow]:
    hung = {(each.node, each.hang.subscription) for each in summary.hangs}
    return [each for each in summary.subscriptions if (each.node, each.now.number) not in hung]


def _is_unread(row: SubscriptionRow) -> bool:
    """Nothing was ever taken from its backlog, or nothing for long. With ``latest``, that is how it may be used."""
    now = row.now
    is_handler = row.failed is not None
    if now.received is None or now.latest or is_handler:
        return False
    if now.backlog + now.dropped >= now.received and _is_slow(row):
        return True
    return now.queue is None and row.unread_s is not None and row.unread_s >= UNREAD_S  # a queue has long jobs


def _is_slow(row: SubscriptionRow) -> bool:
    """It loses messages, or some have waited for the whole interval."""
    now = row.now
    before = row.before
    if before is None:
        return False
    if now.received is None or before.received is None:
        return now.dropped > 0 or min(before.backlog, now.backlog) >= MAILBOX_MIN
    if now.dropped > before.dropped:
        return True
    return not now.latest and now.backlog >= BACKLOG_MIN and now.backlog > now.received - before.received


# --- gaps


def gaps(summary: Summary) -> Iterator[Finding]:
    """One for each program, because a cut hits all its subscriptions."""
    groups: dict[tuple[str, str], list[tuple[SubscriptionRow, Gaps]]] = {}
    for row in summary.subscriptions:
        for each in row.gaps or ():
            is_explained = each.cause == "slow" and (_is_slow(row) or _is_unread(row))
            if each.age_s < GAPS_NOTED_S and not is_explained:
                groups.setdefault((row.node, row.scope), []).append((row, each))
    for group in groups.values():
        yield _explain_gaps(summary, sorted(group, key=lambda each: each[1].age_s))


def _explain_gaps(summary: Summary, group: list[tuple[SubscriptionRow, Gaps]]) -> Finding:
    """``group`` has the latest first."""
    row, last = group[0]
    rows = [each for each, _ in group]
    count = sum(each.count for _, each in group)
    unknown_count = sum(each.unknown_count for _, each in group)
    lost = sum(each.lost for _, each in group)
    text = f"{summary.programs[row.node]} has had {'a gap' if count == 1 else f'{count:,} gaps'}"
    if unknown_count == count:
        text += " of unknown size"
    elif unknown_count:
        text += f", {unknown_count:,} of unknown size,"
    text += f" in {topics_of(rows)} in {row.scope!r}"
    if lost:
        text += f", and has lost at least {lost:,} {'message' if lost == 1 else 'messages'}"
    reasons = list(dict.fromkeys(_reason(summary, *each) for each in group))
    text += f". {'That' if count == 1 else 'The last'} was {duration(last.age_s)} ago, because {reasons[0]}"
    if len(reasons) > 1:
        text += f". Before that, {listed(reasons[1:], NAMES_MAX)}"
    is_problem = any(_is_recent_loss(*each) for each in group)
    return Finding("gaps", text, is_problem=is_problem, scope=row.scope, name=row.now.topic, nodes=(row.node,))


def _reason(summary: Summary, row: SubscriptionRow, gaps: Gaps) -> str:
    if row.now.queue is not None and gaps.publisher is None and gaps.cause in MEMBER_CAUSES:
        return f"another member of the queue {row.now.queue!r}, or a publisher, was lost and may have held messages"
    publisher = "a publisher" if gaps.publisher is None else summary.programs[gaps.publisher]
    if row.now.queue is not None and gaps.cause == "lost":  # messages for a queue group are never sent again
        return f"a consumer of {row.now.queue!r} was lost with messages from {publisher}, or none could take them"
    return CAUSES.get(gaps.cause, "messages of {} were lost").format(publisher)  # a later release may have more causes


def _is_recent_loss(row: SubscriptionRow, gaps: Gaps) -> bool:
    """A crash may have lost nothing, and has a finding of its own until the publisher is back."""
    has_lost = gaps.cause != "crashed" or gaps.lost > 0
    return has_lost and gaps.age_s < RECENT_S and not row.now.latest
