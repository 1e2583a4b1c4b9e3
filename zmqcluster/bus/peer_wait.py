"""``wait_for_peers``: how ``subscribers``, ``request_all`` and ``wait=True`` learn that they have heard from everybody.

    the node connects ──> each relevant peer is asked ──> all have answered, or the time is over ──> the silent peers

The caller decides which peers are relevant, and what their silence means.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from math import inf

from zmqcluster.cluster.pubsub.topics import Topics
from zmqcluster.core import current_scheduler
from zmqcluster.network.discovery.meetings import meet
from zmqcluster.runtime.barrier import Barrier
from zmqcluster.runtime.broadcasts.link import Link
from zmqcluster.runtime.fairness import wait_until

ANSWER_S_MAX = 1.0  # a peer that has not answered by then is silent
START_S_MAX = 3.0  # after a node's start, a suspended program or a host that is down delays the calls until then


async def wait_for_peers(
    topics: Topics,
    relevant: Callable[[], Iterable[str]],
    *,
    ask: Callable[[Link], Awaitable[object]] | None = None,
    connect_s: float = 0.0,
    awaits_dials: bool = False,
    answer_s: float = ANSWER_S_MAX,
    keeps_waiting: Callable[[set[str]], bool] = lambda _: False,
) -> set[str]:
    """On the node's loop: wait until the relevant peers have answered or are gone, and return the silent ones.

    Args:
        relevant: Returns the nodes to ask. A node without a session is asked as soon as it has one.
        ask: Sends the question. The default is a mark, and a peer that does not reach its mark in time is overdue.
        connect_s: How long to wait first for the connections that this node is making.
        awaits_dials: Also wait for the programs on other hosts, of which a node that listens learns when they dial it.
        keeps_waiting: After ``answer_s``, the wait continues while this returns True for the silent peers.
    """
    if topics.driver is None:
        return set()
    links, stopping = topics.addressing.links, topics.driver.stopping
    if connect_s > 0:
        until_s = topics.now_s() + connect_s
        await meet(current_scheduler(), None if connect_s == inf else connect_s)
        await wait_until(lambda: not (awaits_dials and stopping.is_in_first_round()), until_s - topics.now_s())
        await wait_until(lambda: not is_connecting(topics), until_s - topics.now_s())
    send = ask or (lambda link: asyncio.shield(link.marks.round_trip()))

    async def send_later(node: str) -> None:
        await wait_until(lambda: node in links, None)
        await send(links[node])

    asked = {node: links.get(node) for node in relevant()}
    with Barrier({node: send(link) if link else send_later(node) for node, link in asked.items()}) as barrier:
        await barrier.wait(answer_s)
        await wait_until(lambda: not keeps_waiting(barrier.missing), None)
    for node, link in asked.items():
        if ask is None and link and node in barrier.missing:
            topics.addressing.on_overdue(link)
    return barrier.missing


def is_connecting(topics: Topics) -> bool:
    """Return whether the node has just started, and has yet to reach some of the peers that it has discovered."""
    driver = topics.driver
    if driver is None or driver.now_s() >= driver.publishing.ledger.started_s + START_S_MAX:
        return False
    return driver.stopping.is_joining()
