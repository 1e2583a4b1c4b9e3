"""``bus.subscribers``, on the node's loop. The peers are asked through runtime/broadcasts/attendance.py."""

import asyncio
from collections import Counter
from functools import partial
from math import inf

from zmqcluster.bus.checks import WantedSubscribers
from zmqcluster.bus.peer_wait import wait_for_peers
from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import current_scheduler
from zmqcluster.network.discovery.local_nodes import LOCAL_NODES
from zmqcluster.network.discovery.meetings import need
from zmqcluster.network.discovery.protocol.needs import SEND
from zmqcluster.network.node_identity import program_name
from zmqcluster.runtime.broadcasts.attendance import Question
from zmqcluster.runtime.broadcasts.promises import Owed
from zmqcluster.support.up_channel import ChannelEvent, report_to_job

NAMES_SHOWN_MAX = 20


async def wait_for_subscribers(topics: Topics, wanted: WantedSubscribers) -> list[str]:
    """Return the sorted names of at least ``min_count`` subscribers. Raises TimeoutError."""
    report_to_job(ChannelEvent.ACTIVE)
    loop = asyncio.get_running_loop()
    until_s = loop.time() + wanted.timeout_s
    inquiries = topics.addressing.start_inquiries()
    question = Question(topics.scope, wanted.topic)
    peers = partial(inquiries.peers_to_ask, question)
    changed = asyncio.Event()
    inquiries.follow(question, changed.set)
    try:
        need(current_scheduler(), SEND, topics.scope, wanted.topic)
        unreached = await wait_for_peers(
            topics,
            lambda: [] if wanted.min_count else _unmet_subscribers(topics, wanted.topic),
            connect_s=wanted.timeout_s,
            awaits_dials=wanted.min_count == 0,
        )
        await wait_for_peers(topics, peers)
        while (found := inquiries.attendees(question)).total() < wanted.min_count:
            changed.clear()
            try:
                async with asyncio.timeout_at(None if until_s == inf else until_s):
                    await changed.wait()
            except TimeoutError:
                raise TimeoutError(_too_few(wanted, inquiries.attendees(question))) from None
            if inquiries.attendees(question).total() >= wanted.min_count:
                await wait_for_peers(topics, peers)  # an estimate may count a subscription that is not in effect yet
        unmet = unreached.intersection(_unmet_subscribers(topics, wanted.topic)) if unreached else ()
        return sorted([*found.elements(), *map(program_name, unmet)])
    finally:
        inquiries.unfollow(question, changed.set)


def _unmet_subscribers(topics: Topics, topic: str) -> list[str]:
    """Return the nodes of this host that have never answered, although their entries show a matching subscription.

    That is only an estimate, and a queue group gets nothing while it is unreached. So it never ends a wait for
    ``min_count``, after which the caller publishes.
    """
    scheduler = current_scheduler()
    local_nodes = scheduler.node_local.get(LOCAL_NODES)
    if local_nodes is None or topics.driver is None:
        return []
    asked = Owed({topics.scope: {topic: inf}}, (), ())  # entries answer as they do for a close after one message
    strangers = local_nodes.sought_nodes(scheduler.owner.connected_nodes("connected"))
    has_met = topics.driver.publishing.ledger.has_met  # a peer that was lost counts as gone, as for ``watch_programs``
    nodes = [each for each in strangers if not has_met(each) and local_nodes.may_subscribe(each, asked)]
    return list(filter(local_nodes.is_running, nodes))


def _too_few(wanted: WantedSubscribers, found: Counter[str]) -> str:
    problem = f"{wanted.topic!r} has {found.total()} of {wanted.min_count} subscribers after {wanted.timeout_s:g} s"
    if not found:
        return f"{problem}. `python -m zmqcluster topics` shows what the running programs subscribe to"
    names = [name if count == 1 else f"{name} ({count})" for name, count in sorted(found.items())]
    if len(names) > NAMES_SHOWN_MAX:
        names[NAMES_SHOWN_MAX:] = ["and others"]
    return f"{problem}: {', '.join(names)}"
