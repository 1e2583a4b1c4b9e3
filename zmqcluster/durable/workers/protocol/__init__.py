"""The protocol core of a change of the number of shards. It has no I/O, clock or randomness.

    agreement.py   the agreement of the nodes on the number of shards that is in use
"""
