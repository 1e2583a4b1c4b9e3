"""A notice of a replay is used only if all of its fields have the right types and ranges."""

from dataclasses import fields, replace
from math import nan

import pytest

from zmqcluster.runtime.broadcasts.replay.protocol.notices import (
    FILTERS_MAX,
    OPENING,
    HistoryPosition,
    Positions,
    PositionWanted,
    Replayed,
    ReplayWanted,
    is_replay_notice,
)

POSITION = HistoryPosition("s", 5, 1.0, True, False)
POSITIONS = Positions(OPENING, 2.0, 5, 0, (POSITION,))
WANTED = ReplayWanted("s", False, (("t", False),), 1, 0.0, 0.0, 5)
REPLAYED = Replayed("s", False, (("t", 2, 3, 1.0, b"x"), ("", 1, 1, 0.5, 0)), True)


@pytest.mark.parametrize("notice", [POSITIONS, PositionWanted("s"), WANTED, REPLAYED])
def test_each_field_is_checked(notice):
    assert is_replay_notice(notice)
    for field in fields(notice):
        assert not is_replay_notice(replace(notice, **{field.name: [None]})), field.name


@pytest.mark.parametrize(
    "notice",
    [
        POSITION,
        replace(POSITIONS, now_s=nan),
        replace(POSITIONS, occasion="other"),
        replace(POSITIONS, positions=(replace(POSITION, number=-1),)),
        replace(WANTED, number=2**64),
        replace(WANTED, since_s=nan),
        replace(WANTED, filters=(("t", False),) * (FILTERS_MAX + 1)),
        replace(WANTED, filters=(("t",),)),
        replace(REPLAYED, items=(("t", 2, 3, 1.0),)),
        replace(REPLAYED, items=(("t", -2, 3, 1.0, b"x"),)),
        replace(REPLAYED, items=(("t", 2, 3, 1.0, -1),)),
        replace(REPLAYED, items=((b"t", 2, 3, 1.0, b"x"),)),
    ],
)
def test_value_out_of_range_is_refused(notice):
    assert not is_replay_notice(notice)
