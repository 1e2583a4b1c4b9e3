"""Replay: a publisher sends a Bus's subscriptions what they could not get during a cut, a pause or a start.

    subscriber                                          publisher
    a session begins            <───── Positions ─────  its newest number and its clock; later messages are live
    a subscription has a hole   ───── ReplayWanted ──>  takes that part of its history
    holds the live messages     <───── Replayed ──────  a round at a time, with what it no longer has
    the hole is closed          <─── the last one ────

The publisher also sends its position when it confirms a filter. A subscription that begins in the past asks for one.

    sender.py                the publisher's side of one session
    recovery.py              the holes in the messages of one publisher, and the questions that fill those holes
    recoveries.py            the subscriptions of a node, and which gaps they are told of
    protocol/notices.py      what a publisher and a subscriber tell each other about a replay
    protocol/selection.py    the part of a history that answers a question, and how much of it is sent at a time
    protocol/hole.py         what one subscription lacks of one publisher: where that begins, and when it is filled

The history itself is in native/bus/history.pxi.
Invariant: a subscription gets each message that a Bus has published during its block once and in order, or a gap.
"""
