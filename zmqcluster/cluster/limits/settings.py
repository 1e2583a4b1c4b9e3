"""The settings of a limit, by name. None means no bound."""

from __future__ import annotations

import math
from collections.abc import Mapping
from typing import Any, TypedDict

from zmqcluster.errors import ConfigError

__all__ = ["HOLDERS_MAX", "Settings", "checked_settings", "is_amount"]

HOLDERS_MAX = 100_000  # also without ``running``: they are in the limit's memory
PERIOD_S_MIN, PERIOD_S_MAX = 0.001, 366 * 86_400


class Settings(TypedDict, total=False):
    running: int | None
    running_per_group: int | None
    rate: tuple[float, float] | None


def checked_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Raises ConfigError."""
    for name, value in settings.items():
        if name not in Settings.__annotations__:
            raise ConfigError(f"a limit has the settings {', '.join(Settings.__annotations__)}, not {name!r:.80}")
        if value is not None:
            (_check_rate if name == "rate" else _check_count)(name, value)
    return {name: tuple(value) if name == "rate" and value else value for name, value in settings.items()}


def is_amount(value: Any) -> bool:
    return type(value) in (int, float) and 0 <= value < 2**53 and math.isfinite(value)


def _check_count(name: str, value: Any) -> None:
    least = 0 if name == "running" else 1
    if type(value) is not int or not least <= value <= HOLDERS_MAX:
        raise ConfigError(f"{name} is None, or an int from {least} to {HOLDERS_MAX}, not {value!r:.80}")


def _check_rate(name: str, value: Any) -> None:
    is_pair = isinstance(value, tuple | list) and len(value) == 2 and all(map(is_amount, value))
    if not is_pair or not value[0] or not PERIOD_S_MIN <= value[1] <= PERIOD_S_MAX:
        raise ConfigError(
            f"{name} is None, or a number above 0 and a period of up to a year in seconds, such as (600, 60.0); "
            f"not {value!r:.80}"
        )
