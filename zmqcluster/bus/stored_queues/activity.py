"""``ConsumerActivity``: how many attempts a consumer starts for each topic, for the dashboard. No I/O and no clock."""

from collections import Counter

TOPICS_MAX = 100  # in one interval
INTERVAL_S_MIN = 1.0


class ConsumerActivity:
    """An interval ends when somebody reads the rates, so a consumer that nobody watches needs no timer."""

    def __init__(self, now_s: float) -> None:
        self._began_s = now_s
        self._counts = Counter[str]()
        self._rates: dict[str, float] = {}

    def on_attempt(self, topic: str) -> None:
        if len(self._counts) < TOPICS_MAX or topic in self._counts:
            self._counts[topic] += 1

    def rates(self, now_s: float) -> dict[str, float]:
        """Return the attempts per second since the last reading, by topic."""
        if (length_s := now_s - self._began_s) >= INTERVAL_S_MIN:
            self._rates = {topic: count / length_s for topic, count in self._counts.items()}
            self._counts.clear()
            self._began_s = now_s
        return self._rates
