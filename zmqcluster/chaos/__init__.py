"""The chaos run of ``python -m zmqcluster chaos``: real nodes under load, with one fault after the other.

    campaign.py      the chaos run, in the parent process: draws the faults, and controls the nodes
    flood.py         the fault in which all nodes overload one server
    checks.py        the snapshot of a node, and what must hold in all snapshots after each fault

    node_program.py  the program that runs in the OS process of a node
    counters.py      the default program under test
    accounts.py      the program under test with shards

This folder is not in tools/, because its path is released: programs import ``counters``, and ``--upgrade-to`` of
another release runs ``node_program``.
"""
