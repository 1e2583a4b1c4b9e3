"""Settings of a limit, its key in the store, and the status that it reports.

A setting of None means no bound. The settings in force are those that the code *declares*, with the *overrides* of
``Limit.set`` on top of them.
"""

import math
from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any, TypedDict

from zmqcluster.core import message
from zmqcluster.errors import ConfigError
from zmqcluster.stores.store import Key
from zmqcluster.support.node_local import NodeKey

KIND_PREFIX = "zmqcluster.limit:"
HOLDERS_MAX = 100_000  # also without ``running``, because all holders are in the limit's memory
SHOWN_HOLDERS_MAX = 100  # in a status
PERIOD_S_MIN = 0.001
PERIOD_S_MAX = 366 * 86_400


# --- the key


@lru_cache(maxsize=1024)
def key_of_limit(name: str) -> Key:
    """Return the key of a limit's worker. Workers are placed by name, so with one name all would run on one node."""
    return Key(KIND_PREFIX + name, name)


def is_limit(key: Key) -> bool:
    """Return whether the key is that of a limit's worker."""
    return key.kind == f"{KIND_PREFIX}{key.name}"


# --- settings

DECLARED: NodeKey[dict[str, dict[str, Any]]] = NodeKey("limits.declared")  # the settings in this node's code, by name
ORDERED = "ordered"  # among the declared settings only if it is true. It has no override, because jobs read it too


class LimitSettings(TypedDict, total=False):
    """The keywords of ``Limit`` that ``Limit.set`` can replace."""

    running: int | None
    running_per_group: int | None
    rate: tuple[float, float] | None


def checked_settings(settings: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings with the rate as a tuple. Raise ConfigError for an unknown name or an invalid value."""
    checked = dict(settings)
    for name, value in settings.items():
        if name not in LimitSettings.__annotations__:
            raise ConfigError(f"a limit has the settings {', '.join(LimitSettings.__annotations__)}, not {name!r:.80}")
        if value is None:
            continue
        if name == "rate":
            _check_rate(name, value)
            checked[name] = tuple(value)
        else:
            _check_count(name, value)
    return checked


def is_amount(value: Any) -> bool:
    """Return whether the value is a number of at least 0 that a float holds exactly enough."""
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


# --- status


@message(tag="limit.holder")
@dataclass(frozen=True, slots=True)
class LimitHolder:
    """A job that holds a permit of a ``Limit``.

    Attributes:
        kind: The ``durable=`` name of the class of the job's worker.
        key: The key of the job's worker.
        job_id: The id of the job.
        step: The name of the step that holds the permit. Empty if the whole job holds it.
        group: The group in which the permit was requested. Empty if there is none.
        held_s: How long the permit has been held, in seconds.
    """

    kind: str
    key: str
    job_id: str
    step: str
    group: str
    held_s: float


@message(tag="limit.status")
@dataclass(frozen=True, slots=True)
class LimitStatus:
    """The state of a ``Limit`` at one moment, as returned by ``Limit.status``.

    Attributes:
        name: The name of the limit.
        holders: The number of permits that are held.
        backlog: The number of requests that wait for a permit.
        oldest_wait_s: How long the oldest of these requests has waited, in seconds.
        settings: The values of ``running``, ``running_per_group`` and ``rate`` that are in force, and ``ordered`` if it
            is set.
        declared: The same settings as they are written in the code.
        overrides: The settings that ``Limit.set`` has overridden.
        oldest_holders: The 100 oldest holders of permits.
    """

    name: str
    holders: int
    backlog: int
    oldest_wait_s: float
    settings: dict[str, Any]
    declared: dict[str, Any]
    overrides: dict[str, Any]
    oldest_holders: tuple[LimitHolder, ...]
