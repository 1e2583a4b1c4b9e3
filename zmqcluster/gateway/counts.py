"""Counts of an endpoint: the messages that have passed, and its *problems*, which it has refused or lost."""

from __future__ import annotations

from collections import Counter

__all__ = ["Counts", "Refused"]


class Refused(Exception):
    """A message does not pass. ``reason`` is one of a few fixed words, and ``detail`` a text for people."""

    def __init__(self, reason: str, detail: str) -> None:
        super().__init__(reason, detail)
        self.reason = reason
        self.detail = detail


class Counts:
    def __init__(self) -> None:
        self.passed = 0
        self.problems: Counter[str] = Counter()
        self._unreported: dict[str, str] = {}

    def add(self, reason: str, detail: str, count: int = 1) -> None:
        self.problems[reason] += count
        self._unreported[reason] = detail

    def take_news(self) -> list[str]:
        """Return one line for each reason that has occurred since the last call."""
        lines = []
        for reason, detail in self._unreported.items():
            lines.append(f"{reason} ({self.problems[reason]:,} so far): {detail:.400}")
        self._unreported.clear()
        return lines
