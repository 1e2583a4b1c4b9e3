"""The result of ``Limit.status``."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from zmqcluster.core import message

__all__ = ["SHOWN_HOLDERS_MAX", "LimitHolder", "LimitStatus"]

SHOWN_HOLDERS_MAX = 100


@message(tag="limit.holder")
@dataclass(frozen=True, slots=True)
class LimitHolder:
    """A job of the worker ``kind`` and ``key`` that has a permit: for ``step``, or for all of it if that is empty."""

    kind: str
    key: str
    job_id: str
    step: str
    group: str
    held_s: float


@message(tag="limit.status")
@dataclass(frozen=True, slots=True)
class LimitStatus:
    """A limit at one moment.

    Attributes:
        holders: how many permits are given out. ``oldest_holders`` describes the first 100.
        backlog: how many requests wait. The first of them has waited for ``oldest_wait_s``.
        settings: ``running``, ``running_per_group`` and ``rate``, as they are in force.
        declared: the same, as the code has them. ``overrides`` are those that ``set`` has replaced.
    """

    name: str
    holders: int
    backlog: int
    oldest_wait_s: float
    settings: dict[str, Any]
    declared: dict[str, Any]
    overrides: dict[str, Any]
    oldest_holders: tuple[LimitHolder, ...]
