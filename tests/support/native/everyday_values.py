"""Values that take the fast paths of the codec, and their neighbours that do not."""

from __future__ import annotations

import enum
from dataclasses import dataclass, field
from datetime import UTC, timedelta, timezone
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID
from zoneinfo import ZoneInfo

import pydantic
from hypothesis import strategies as st

import zmqcluster as zc


@dataclass
class Declared:
    first: Any
    second: Any = None


@zc.message
@dataclass(frozen=True, slots=True)
class Frozen:
    first: Any
    second: Any = None


@zc.message(tag="everyday.remarked")
@dataclass(frozen=True)
class Remarked:
    first: Any
    second: Any = field(default=None, compare=False)


@zc.message(tag="everyday.row")
class Row(NamedTuple):
    first: Any
    second: Any = None


class Model(pydantic.BaseModel):
    first: Any = 0
    second: Any = None


@zc.message(tag="everyday.frozen_model")
class FrozenModel(pydantic.BaseModel, frozen=True):
    first: Any = 0
    second: Any = None


class Root(pydantic.RootModel[Any]):
    pass


class Side(enum.Enum):
    BUY = 1
    SELL = 2


class Declaring(zc.GenServer):
    @zc.cast
    def take(self, value: Declared | Model | Root | Side) -> None: ...


def _records(parts: st.SearchStrategy[Any]) -> st.SearchStrategy[Any]:
    classes = st.sampled_from([Declared, Frozen, Remarked, Row, Model, FrozenModel])
    fields = st.fixed_dictionaries({"first": parts}, optional={"second": parts})
    return (
        st.builds(lambda cls, given: cls(**given), classes, fields)
        | st.builds(Root, parts)
        | st.lists(parts, max_size=3)
    )


_OFFSET_MAX = timedelta(days=1, microseconds=-1)
_OFFSETS = st.builds(timezone, st.timedeltas(-_OFFSET_MAX, _OFFSET_MAX))
_ZONES = st.sampled_from([None, UTC, ZoneInfo("Europe/Berlin"), ZoneInfo("America/St_Johns")]) | _OFFSETS
SCALARS = st.one_of(
    st.datetimes(timezones=_ZONES),
    st.dates(),
    st.timedeltas(),
    st.builds(lambda number: UUID(int=number), st.integers(0, 2**128 - 1)),
    st.decimals(),
    st.builds(lambda digits, exponent: Decimal(f"{digits}E{exponent}"), st.integers(), st.integers(-12, 3)),
)
_LEAVES = (
    SCALARS | st.sampled_from([None, 7, "x" * 300, *Side]) | st.frozensets(st.builds(Frozen, st.text()), max_size=3)
)
EVERYDAY_VALUES = st.recursive(_LEAVES, _records, max_leaves=6)
