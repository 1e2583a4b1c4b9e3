"""Baseline of ``client_ours``: the node answers on a connection of its own, as it does for another node."""

from __future__ import annotations

from unittest.mock import patch

from benchmarks.links.client_ours import main

if __name__ == "__main__":
    with patch("zmqcluster.network.node_identity.DIALS", "unused"), patch("zmqcluster.Static.any_port", True):
        main(is_duplex=False)
