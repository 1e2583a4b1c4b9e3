"""Broadcasts between nodes, for ``PubSub`` and ``Groups``: one message for each node, and a report of each loss.

    publisher ──> outbound.py ══ connection ══> inbound.py ──> delivery.py ──> subscribers
                    ├─ protocol/pacing.py       which nodes may slow the publishers down
                    └─ joining.py               what a client broadcasts before it has connected to all nodes

Invariant: a subscriber gets the broadcasts of one publisher in their order, and ``Lagged`` for each gap.
"""
