"""The gateway: connects plain ZeroMQ sockets, the *peers*, with a Bus.

peer ══ endpoint ══ relay ══ private ipc ══ ZeroMQ socket ── bridge ── AsyncBus

    server.py     starts and stops all endpoints
    endpoints.py  parses an address, and accepts or makes connections
    relay.py      copies and limits the bytes of these connections
    sockets.py    a ZeroMQ socket on the event loop, and CURVE
    bridges.py    carries messages and requests between a socket and the Bus
    frames.py     parses and writes the frames and payloads of peers
    merged.py     one ordered subscription to a changing set of patterns
    counts.py     what has passed, and what was refused or lost
"""
