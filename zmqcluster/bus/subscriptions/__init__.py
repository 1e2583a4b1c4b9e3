"""Subscriptions of a Bus. A *receiver* on the node's loop fills a *backlog*, which a reader in any thread empties.

subscription.py         what ``subscribe`` returns; plan.py has its checked arguments
block.py                what its reader does at a gap or an error
backlog.py              the messages that wait for the reader, and the counts of its gaps
readers.py              the threads and tasks that may read a subscription, for back-pressure
open_subscriptions.py   starts and ends those of one Bus, on its node
receiver.py             fills a backlog, within the budget of the node
topic_receiver.py       a subscription without a queue, which asks for retained values
prelude_receiver.py     fetches what the next instance of a server begins with
queue_receiver.py       a subscription that shares its topic with others
consumers.py            whether the last message that such a subscription has read counts as handled
subscribers.py          ``bus.subscribers``
"""
