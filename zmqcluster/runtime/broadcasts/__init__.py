"""Broadcasts between nodes, for ``PubSub`` and ``Groups``: one message for each node that wants it.

    routes.py                     who gets the broadcasts to a topic or group, on this node and elsewhere
    publishing.py                 the links of a node, and back pressure on its publishers
    link.py                       the broadcasts that one session sends, and the broadcasts that do not fit into it
    conflating_link.py            sends what a link has held for a peer that wants only the latest
    marks.py                      round trips that tell when a peer has read what was sent before
    retained_questions.py         asks one peer for its retained values
    greeting.py                   the start of a session: the greeting, and the first broadcasts
    source.py                     the broadcasts that one session receives
    driver.py                     passes sessions and notices to the ledger, and performs the ledger's effects
    interest.py                   tells the peers which topics this node wants, and tracks which topics the peers want
    addressing.py                 broadcasts for one subscription: the messages of a queue group, and retained values
    attendance.py                 asks the peers which programs and subscriptions they have
    back_pressure/                the room that subscriptions have for their publishers
    returns.py                    the messages with ``wait=True`` that a consumer returns when it leaves
    handovers.py                  how far a server's subscription has read, for its next instance on any node
    base64_senders.py             the peers whose texts for bytes are Base64
    replay/                       sends a Bus's subscriptions what they have missed, from the history
    stopping.py                   the graceful shutdown: waits for receivers, says goodbye, and reports losses
    known_peers.py                one record for each peer that a close may have to wait for or report
    bus_close.py                  the close of a Bus: finds the peers that lack the Bus's messages, and waits for those
                                  peers
    promises.py                   the broadcasts that a close waits for, unlike best-effort broadcasts
    offer.py                      sends a message that is best effort
    protocol/verdicts.py          decides for each peer whether a close waits, is done, warns or fails
    protocol/ledger.py            decides who has missed broadcasts
    protocol/first_broadcasts.py  what a starting node keeps for the peers that it has yet to meet
    protocol/first_sessions.py    which first broadcasts a peer gets, and the grace period of mailboxes
    protocol/own_interest.py      the topics that this node wants, and the peers that have confirmed those topics
    protocol/peer_interest.py     the topics that one peer wants
    protocol/patterns.py          finds the patterns that match a topic
    protocol/topic_index.py       finds the topics that a pattern matches
    protocol/queue_table.py       the members of queues, and the choice among them
    protocol/queue_losses.py      what a queue has lost while its publisher knew no member
    protocol/consumer_window.py   how many messages with ``wait=True`` a consumer holds
    protocol/wait_cycles.py       finds publishers with ``wait=True`` that wait for each other
    protocol/pacing.py            which nodes may slow the publishers down
    protocol/notices.py           what nodes tell each other about broadcasts

The core does what each message needs: see broadcast_routes.pxi, broadcast_links.pxi and native/bus.
Invariant: a subscriber gets the broadcasts of one publisher in their order, and ``Lagged`` for each gap.
"""
