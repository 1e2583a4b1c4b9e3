"""A bandwidth for the connections of a simulation, whose network has only latencies."""

from __future__ import annotations

from collections import Counter

import pytest

from zmqcluster.network.transport.memory.pipe import Pipe


class SlowLinks:
    """Limits what is sent to each node in ``bytes_per_s``, by its short name, and counts it in ``sent_bytes``."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.bytes_per_s: dict[str, float] = {}
        self.sent_bytes: Counter[str] = Counter()
        free_s: dict[tuple[str, str], float] = {}  # by route, when its last frame has left
        push = Pipe.push

        def push_slowly(pipe: Pipe, frame: bytes) -> None:
            target = pipe._route[1].partition("@")[0]
            self.sent_bytes[target] += len(frame)
            if target in self.bytes_per_s:
                begin_s = max(free_s.get(pipe._route, 0.0), pipe._loop.time())
                free_s[pipe._route] = begin_s + len(frame) / self.bytes_per_s[target]
                pipe._last_due = max(pipe._last_due, free_s[pipe._route])
            push(pipe, frame)

        monkeypatch.setattr(Pipe, "push", push_slowly)
