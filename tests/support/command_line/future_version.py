"""Import this in a node to let it support only future versions of the protocol."""

from __future__ import annotations

from zmqcluster.runtime import node

node.VERSION_MIN, node.VERSION_MAX = 7, 9
