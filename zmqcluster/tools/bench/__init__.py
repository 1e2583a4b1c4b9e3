"""``python -m zmqcluster bench``: measures the Bus and plain pyzmq with the same load, in real processes.

    measurement.py    starts the programs, and computes the figures
    ends.py           connects the sending host with the receiving one
    program.py        one such program: it sends or receives, and reports its counts and times
    with_bus.py       how a program uses the Bus
    with_pyzmq.py     how a program does the same with plain pyzmq
    scratch_store.py  a temporary store beside the user's

The rows of benchmarks/bus in the repository use the loops of with_bus.py, with_pyzmq.py and program.py too.
"""
