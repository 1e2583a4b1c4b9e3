"""``bus.subscribers``, on the node's loop. The peers are asked through runtime/broadcasts/attendance.py."""

from __future__ import annotations

import asyncio
from collections import Counter
from math import inf

from zmqcluster.bus.checks import WantedSubscribers
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import current_scheduler
from zmqcluster.network.discovery.local_nodes import LOCAL_NODES
from zmqcluster.network.discovery.meetings import meet, need
from zmqcluster.network.discovery.protocol.needs import SEND
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.broadcasts.attendance import ANSWER_S_MAX, Question
from zmqcluster.runtime.broadcasts.protocol.patterns import matches
from zmqcluster.runtime.fairness import wait_until

__all__ = ["JOINING_S_MAX", "NAMES_SHOWN_MAX", "meet_peers", "wait_for_subscribers"]

JOINING_S_MAX = 3.0  # after a node's start, a suspended program or a host that is down delays the calls until then
NAMES_SHOWN_MAX = 20


async def wait_for_subscribers(topics: Topics, wanted: WantedSubscribers) -> list[str]:
    """Return the sorted names of at least ``min_count`` subscribers. Raises TimeoutError."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + wanted.timeout_s
    inquiries = topics.addressing.start_inquiries()
    question = Question(topics.scope, wanted.topic)
    changed = asyncio.Event()
    inquiries.follow(question, changed.set)
    try:
        need(current_scheduler(), SEND, topics.scope, wanted.topic)
        await meet_peers(topics, wanted.timeout_s, awaits_dials=wanted.min_count == 0)
        unreached = [] if wanted.min_count else await _unreached_subscribers(topics, wanted.topic)
        await inquiries.refresh(question)
        while (found := inquiries.attendees(question)).total() < wanted.min_count:
            changed.clear()
            try:
                async with asyncio.timeout_at(None if until_s == inf else until_s):
                    await changed.wait()
            except TimeoutError:
                raise TimeoutError(_too_few(wanted, inquiries.attendees(question))) from None
            if inquiries.attendees(question).total() >= wanted.min_count:
                await inquiries.refresh(question)  # an estimate may count a subscription that is not in effect yet
        return sorted([*found.elements(), *(program_name(node) for node in unreached if not _has_met(topics, node))])
    finally:
        inquiries.unfollow(question, changed.set)


async def meet_peers(topics: Topics, limit_s: float, *, awaits_dials: bool) -> None:
    """Wait while the node starts. One that listens learns of the programs on other hosts only when they dial it."""
    if topics.driver is None:
        return
    stopping = topics.driver.stopping
    until_s = topics.now_s() + limit_s
    await meet(current_scheduler(), None if limit_s == inf else limit_s)
    if awaits_dials:
        await wait_until(lambda: not stopping.is_in_first_round(), limit_s)
    until_s = min(until_s, topics.driver.publishing.ledger.started_s + JOINING_S_MAX)
    await wait_until(lambda: not stopping.is_joining(), until_s - topics.now_s())


class OneTopic:
    """The ``PublishedTopics`` of a single message."""

    def __init__(self, scope: str, topic: str) -> None:
        self.scopes = (scope,)
        self._topic = topic

    def matches(self, scope: str, pattern: str) -> bool:
        return matches(pattern, self._topic)


async def _unreached_subscribers(topics: Topics, topic: str) -> list[str]:
    """Return the nodes of this host that have never answered, although their entries show a matching subscription.

    That is only an estimate, and a queue group gets nothing while it is unreached. So it never ends a wait for
    ``min_count``, after which the caller publishes.
    """
    scheduler = current_scheduler()
    local_nodes = scheduler.node_local.get(LOCAL_NODES)
    if local_nodes is None:
        return []
    asked = OneTopic(topics.scope, topic)
    strangers = local_nodes.sought_nodes(scheduler.owner.connected_nodes("connected"))
    nodes = [each for each in strangers if not _has_met(topics, each) and local_nodes.may_subscribe(each, asked)]
    if nodes:  # most are only starting
        await wait_until(lambda: all(_has_met(topics, each) for each in nodes), ANSWER_S_MAX)
    return list(filter(local_nodes.is_running, nodes))


def _has_met(topics: Topics, node: str) -> bool:
    """A node that was connected and has fallen silent counts as gone, as it does for ``watch_programs``."""
    return topics.driver is None or topics.driver.publishing.ledger.has_met(node)


def _too_few(wanted: WantedSubscribers, found: Counter[str]) -> str:
    problem = f"{wanted.topic!r} has {found.total()} of {wanted.min_count} subscribers after {wanted.timeout_s:g} s"
    if not found:
        return f"{problem}. `python -m zmqcluster topics` shows what the running programs subscribe to"
    names = [name if count == 1 else f"{name} ({count})" for name, count in sorted(found.items())]
    if len(names) > NAMES_SHOWN_MAX:
        names[NAMES_SHOWN_MAX:] = ["and others"]
    return f"{problem}: {', '.join(names)}"
