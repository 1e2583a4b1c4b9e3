"""Loop detection: finds a forwarder, such as ``zmq.proxy``, that returns the output of ``--out`` to ``--in-pub``.

    --out ──messages──> XSUB ── XPUB ──messages──> --in-pub
          <───probe────              <───probe────

A forwarder passes subscriptions upstream. So each ``--in-pub`` also subscribes to a *probe*, a random prefix. While an
``--out`` has a subscriber of that probe, it sends no message of this gateway that the ``--in-pub`` would publish again.
Those of other programs pass, because the probe does not prove that they return. Source: split horizon in routing.
"""

import secrets

PROBE_PREFIX = b"zmqcluster-loop-probe-"


class LoopProbes:
    """The probes of one gateway."""

    def __init__(self) -> None:
        self.patterns: dict[bytes, str] = {}  # by probe, the pattern of its endpoint

    def add(self, pattern: str) -> bytes:
        """Return a new probe. A peer that only subscribes cannot guess it, so it cannot keep topics from others."""
        probe = PROBE_PREFIX + secrets.token_hex(16).encode()
        self.patterns[probe] = pattern
        return probe
