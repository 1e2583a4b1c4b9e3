"""The gateway: connects plain ZeroMQ sockets, the *peers*, with a Bus.

peer ══ endpoint ══ relay ══ private ipc ══ ZeroMQ socket ── bridge ── AsyncBus

server.py        starts and stops all endpoints
bridge.py        what the three bridges share: inbound.py, outbound.py and requests.py
frames.py        the framings: parses what peers send; formats.py has the payloads
merged.py        one ordered subscription to a changing set of patterns
loops.py         detects a forwarder that returns the gateway's output to it
counts.py        what has passed, and what was refused or lost
async_socket.py  a ZeroMQ socket on the event loop; curve.py has its certificates
relay.py         the connections of an endpoint
listening.py     accepts them, or dialing.py connects; addresses.py parses the endpoint
meter.py         how much input of a connection libzmq holds
"""
