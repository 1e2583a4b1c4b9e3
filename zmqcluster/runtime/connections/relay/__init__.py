"""Sessions between two peers that only dial, such as two clients. A node that both have dialled carries their frames.

    client ── Tunnels ──> node: Switchboard ──> Tunnels ── client

The session is the usual one, with a *tunnel* in place of each connection. A tunnel repeats what a node has lost through
another node, so the session outlives the restart of any one. It has no heartbeats: a peer is up while a node has it.
"""
