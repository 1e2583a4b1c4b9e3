"""Subscriptions of a Bus. A *receiver* on the node's loop fills a *backlog*, which a reader in any thread empties.

subscription.py         what ``subscribe`` returns
plan.py                 its checked arguments, and what its reader does at a gap or an error
backlog.py              the messages that wait for the reader, the counts of its gaps, and who may read them
open_subscriptions.py   starts and ends those of one Bus, on its node
receiver.py             fills a backlog, within the budget of the node
topic_receiver.py       a subscription without a queue, which asks for retained values
queue_receiver.py       a subscription that shares its topic with others
consumers.py            whether the last message that such a subscription has read counts as handled
subscribers.py          ``bus.subscribers``
"""
