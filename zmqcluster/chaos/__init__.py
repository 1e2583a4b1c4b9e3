"""The chaos run of ``python -m zmqcluster chaos``: real nodes under load, with one fault after the other.

    campaign.py      the chaos run, in the parent process
    faults.py        draws the faults from a seed
    flood.py         the fault in which all nodes overload one server
    checks.py        what must hold after each fault
    node_process.py  the OS process of a node, as the parent controls it

    node_program.py  the program that runs in the OS process of a node
    snapshot.py      the state of one node, for the checks
    counters.py      the default program under test
    accounts.py      the program under test with shards

This folder is not in tools/, because its path is released: programs import ``counters``, and ``--upgrade-to`` of
another release runs ``node_program``.
"""
