"""Runs single exchanges of a stored queue's consumer, for tests that need tasks in certain states."""

from zmqcluster.stores.queues.exchange import ExchangeTransaction
from zmqcluster.stores.queues.records import Exchange, Fetch


async def exchange(database, queue, holder, *outcomes, number=1, count=0, source="new", **parts):
    """Save the outcomes, fetch up to ``count`` messages, and return their leases.

    Like a consumer, it sends the outcomes again that the first transaction has left unsaved.
    """
    fetch = Fetch(source, count, allows_suspect=True) if count else None
    request = Exchange(queue.id, holder, number, queue.is_ordered, outcomes, fetch, **parts)
    result = await database.run(ExchangeTransaction(request))
    if repeated := [each._replace(is_repeated=True) for each in outcomes if each.lease in result.unsaved]:
        await database.run(ExchangeTransaction(Exchange(queue.id, holder, number, queue.is_ordered, repeated)))
    return [each.lease for each in result.fetched]
