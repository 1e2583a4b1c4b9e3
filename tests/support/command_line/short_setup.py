"""Import this in a node to shorten its set-up time, after which it reports that it cannot dial a peer."""

from __future__ import annotations

from dataclasses import replace

from zmqcluster.commands import node
from zmqcluster.protocol.timing import Timing

node.TIMINGS["lan"] = lambda: replace(Timing.lan(), setup_ms=1_500)
