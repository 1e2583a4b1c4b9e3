"""Exponential backoff: how long a supervisor waits before it restarts a child.

    ends ── first_s ──> ends ── first_s × factor ──> ends ── first_s × factor² ──> ... ── max_s at most
     ^                                                                                  │
     └────────────────────── it had run for reset_after_s ──────────────────────────────┘

Use it for children that fail because a dependency such as a database is unreachable, and would fail again at once.
OTP's supervisors have no backoff: they restart at once, and reach their limit sooner. Each child has its own backoff.
There is no jitter.
"""

from dataclasses import dataclass

from zmqcluster.errors import ConfigError


@dataclass(frozen=True, slots=True, kw_only=True)
class Backoff:
    """Exponential backoff between the restarts of a child. Pass it as the ``backoff`` of a supervisor.

    Args:
        first_s: The delay before the first restart, in seconds. It must be more than 0, and defaults to 0.1.
        factor: Each delay is the previous delay times this factor. It must be at least 1, and defaults to 2.
        max_s: The longest delay, in seconds. Defaults to 30.
        reset_after_s: Once a child has run for this many seconds, its next delay is ``first_s`` again. Defaults to
            ``max_s``.
    Raises:
        ConfigError: A value is out of range.
    """

    first_s: float = 0.1
    factor: float = 2.0
    max_s: float = 30.0
    reset_after_s: float | None = None

    def __post_init__(self) -> None:
        reset_after_s = self.max_s if self.reset_after_s is None else self.reset_after_s
        _check(self, _is_at_least(0, self.first_s) and self.first_s != 0, "first_s is more than 0")
        _check(self, _is_at_least(1, self.factor), "factor is at least 1")
        _check(self, _is_at_least(self.first_s, self.max_s), "max_s is at least first_s")
        _check(self, _is_at_least(0, reset_after_s) and reset_after_s != 0, "reset_after_s is None or more than 0")

    def after_s(self, last_s: float | None) -> float:
        """Return the next delay before a restart, in seconds.

        Args:
            last_s: The previous delay, in seconds, or None before the first restart.
        """
        return self.first_s if last_s is None else min(last_s * self.factor, self.max_s)

    def is_over(self, lived_s: float) -> bool:
        """Return whether a child has run for long enough that its next restart delay is ``first_s`` again.

        Args:
            lived_s: How long the child has run, in seconds.
        """
        return lived_s >= (self.max_s if self.reset_after_s is None else self.reset_after_s)


def check_backoff(backoff: object) -> None:
    """Raises ConfigError if ``backoff`` is neither a Backoff nor None."""
    if backoff is not None and not isinstance(backoff, Backoff):
        raise ConfigError(f"backoff is None or a Backoff(first_s=..., factor=..., max_s=...), not {backoff!r}")


def _check(backoff: Backoff, holds: bool, rule: str) -> None:
    if not holds:
        raise ConfigError(f"Backoff: {rule}; got {backoff}")


def _is_at_least(least: float, value: object) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and value >= least
