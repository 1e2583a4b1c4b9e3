"""Broadcasts between nodes, for ``PubSub`` and ``Groups``: one message for each node, and a report of each loss.

    routes.py                     who gets the broadcasts to a topic or group, on this node and elsewhere
    publishing.py                 the links of a node, and back pressure on its publishers
    link.py                       the broadcasts that one session sends, and those that do not fit
    source.py                     the broadcasts that one session receives
    driver.py                     passes sessions and notices to the ledger, and performs its effects
    stopping.py                   what a graceful shutdown waits for, and what it warns of
    protocol/ledger.py            decides who has missed broadcasts
    protocol/first_broadcasts.py  what a starting node keeps for the peers that it has yet to meet
    protocol/pacing.py            which nodes may slow the publishers down
    protocol/notices.py           what nodes tell each other about broadcasts

The core does what each message needs: see broadcast_routes.pxi and broadcast_links.pxi.
Invariant: a subscriber gets the broadcasts of one publisher in their order, and ``Lagged`` for each gap.
"""
