"""Broadcasts between nodes, for ``PubSub`` and ``Groups``: one message for each node that wants it.

    routes.py                     who gets the broadcasts to a topic or group, on this node and elsewhere
    publishing.py                 the links of a node, their greetings, and back pressure on its publishers
    link.py                       the broadcasts that one session sends, and the broadcasts that do not fit into it
    driver.py                     passes sessions and notices to the ledger, and performs the ledger's effects
    interest.py                   tells the peers which topics this node wants, and tracks which topics the peers want
    addressing.py                 broadcasts for one subscription: the messages of a queue group, and retained values
    attendance.py                 asks the peers which programs and subscriptions they have
    back_pressure/                the room that subscriptions have for their publishers
    returns.py                    the messages with ``wait=True`` that a consumer returns when it leaves
    handovers.py                  how far a server's subscription has read, for its next instance on any node
    replay/                       sends a Bus's subscriptions what they have missed, from the history
    stopping.py                   the close of a Bus or a node: waits for receivers, and reports losses
    known_peers.py                one record for each peer that a close may have to wait for or report
    promises.py                   the broadcasts that a close waits for, and the marks that tell what a peer has read
    offer.py                      sends a message that is best effort
    protocol/verdicts.py          decides for each peer whether a close waits, is done, warns or fails
    protocol/ledger.py            decides who has missed broadcasts
    protocol/first_broadcasts.py  what a starting node keeps for the peers that it has yet to meet
    protocol/interest.py          the topics that this node wants, and those that each peer wants
    protocol/patterns.py          finds the patterns that match a topic, and the topics that a pattern matches
    protocol/queue_table.py       the members of queue groups, their windows and their losses
    protocol/wait_cycles.py       finds publishers with ``wait=True`` that wait for each other
    protocol/pacing.py            which nodes may slow the publishers down
    protocol/notices.py           what nodes tell each other about broadcasts

The core does what each message needs: see broadcasts.pxi, peer_broadcasts.pxi and native/bus.
Invariant: a subscriber gets the broadcasts of one publisher in their order, and ``Lagged`` for each gap.
"""
