"""Import this in a node to shorten its set-up time, after which it reports that it cannot dial a peer."""

from __future__ import annotations

from dataclasses import replace

from zmqcluster.network.protocol.timing import Timing
from zmqcluster.tools.commands import node

node.TIMINGS["lan"] = lambda: replace(Timing.lan(), setup_ms=1_500)
