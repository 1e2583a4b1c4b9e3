"""The checks of order, gaps and liveness that the campaigns of broadcasts share, simulated or with real processes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from math import inf
from typing import Any

import zmqcluster as zc

Stream = tuple[str, str]  # a publisher, and its topic or group


class Reception:
    """The checks of one subscription.

    Args:
        sent: the time of each number of each stream.
        owed: the numbers for which the subscription must get the message, or a Lagged.
    """

    def __init__(self, name: str, sent: Mapping[Stream, Sequence[float]], owed: Mapping[Stream, Sequence[int]]) -> None:
        self.name = name
        self.sent = sent
        self.owed = owed
        self.last: dict[Stream, int] = {}
        self.unexplained = set(sent)  # no Lagged has come since their last message
        self.lagged_s = -inf

    def check_order_and_gaps(
        self,
        got: Iterable[tuple[float, Any]],
        matches: Callable[[str], bool],
        addressed: Mapping[Stream, Sequence[int]] | None = None,
    ) -> None:
        """``got`` has (stream, number) or Lagged, each with its time. With ``addressed``, no other number is missed."""
        name = self.name
        for time_s, item in got:
            if isinstance(item, zc.Lagged):
                self.unexplained.clear()
                self.lagged_s = time_s
                continue
            stream, number = item
            assert matches(stream[1]), f"wrong topic: {name} got {stream}"
            before = self.last.get(stream, min([number, *self.owed.get(stream, ())[:1]]) - 1)
            assert number > before, f"out of order: {name} got {number} of {stream} after {before}"
            missing = list(range(before + 1, number))
            if addressed is not None:
                missing = [each for each in missing if each in addressed[stream]]
            if missing:
                assert stream not in self.unexplained, f"silent gap: {name} lacks {missing[0]} of {stream}"
                is_told_in_time = self.lagged_s >= self.sent[stream][missing[-1]]
                assert is_told_in_time, f"silent gap: {name} lost {missing[-1]} of {stream} after its Lagged"
            self.last[stream] = number
            self.unexplained.add(stream)

    def check_end(self, healthy_s: float) -> None:
        """The subscription still exists. It has the end of each stream, or a Lagged for one before ``healthy_s``."""
        for stream, numbers in self.owed.items():
            if numbers and self.last.get(stream, -1) < numbers[-1]:
                sent_s = self.sent[stream][numbers[-1]]
                assert sent_s < healthy_s, f"no recovery: {self.name} lacks the last of {stream}"
                is_reported = stream not in self.unexplained and self.lagged_s >= sent_s
                assert is_reported, f"silent gap: {self.name} lacks the end of {stream}"
