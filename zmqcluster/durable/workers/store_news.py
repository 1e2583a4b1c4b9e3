"""Lets the ``CallTimeout`` of a client say that the store of the workers' nodes has failed.

A *client* is a node that only calls workers. Most clients have no store, so they cannot see its outage themselves.
A node whose store fails therefore sends a *report*, (its name, the text of the problem), to the process CLIENT_LISTENER
of each connected client: see ``StateWriter`` in state/state_writer.py. That process keeps the latest reports, and a
call that times out adds one to its error.

A node that has a state writer of its own gets the same reports there.
"""

from zmqcluster.core import current_scheduler
from zmqcluster.durable.commit.store_requests import HeardProblems
from zmqcluster.durable.state.state_writer import CLIENT_LISTENER
from zmqcluster.runtime.process import receive
from zmqcluster.support.node_local import NodeKey

HEARD: NodeKey[HeardProblems] = NodeKey("workers.store_problems")


def listen_to_store_problems() -> None:
    """Start to receive the reports on this node, unless that has been done."""
    scheduler = current_scheduler()
    if HEARD not in scheduler.node_local:
        heard = scheduler.node_local[HEARD] = HeardProblems(lambda: int(scheduler.loop.time() * 1000))
        scheduler.spawn(_listen(heard), name=CLIENT_LISTENER)


def reported_store_problem() -> str:
    """Return a recent report, or "" if there is none."""
    heard = current_scheduler().node_local.get(HEARD)
    return "" if heard is None else heard.latest()


async def _listen(heard: HeardProblems) -> None:
    while True:
        match await receive():
            case (str(peer), str(problem)):
                heard.add(peer, problem)
