"""Counts of an endpoint: the messages that have passed, and its *problems*, which it has refused or lost."""

from collections import Counter


class MessageRefused(Exception):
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

    def add_passed(self, count: int) -> None:
        self.passed += count

    def add(self, reason: str, detail: str, count: int = 1) -> None:
        self.problems[reason] += count
        self.note(reason, detail)

    def note(self, subject: str, detail: str) -> None:
        """Report an event without counting it. ``subject`` is one of a few fixed words."""
        self._unreported.pop(subject, None)  # so that the lines are in the order of their latest cases
        self._unreported[subject] = detail

    def take_news(self) -> list[str]:
        """Return one line for each reason or subject that has occurred since the last call."""
        lines = []
        for subject, detail in self._unreported.items():
            count = ""
            if subject in self.problems:
                count = f" ({self.problems[subject]:,} so far)"
            lines.append(f"{subject}{count}: {detail:.400}")
        self._unreported.clear()
        return lines
