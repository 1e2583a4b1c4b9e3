"""The scalars of pandas are sent as the values of Python that they equal, or are refused."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta

import numpy as np
import pandas as pd
import pytest

import zmqcluster as zc
from tests.support.bus.values import received
from zmqcluster.durable.jobs.fingerprints import fingerprint, full_fingerprint

NOON = datetime(2030, 1, 31, 12, tzinfo=UTC)


def test_the_records_of_a_frame_can_be_sent():
    frame = pd.DataFrame({"at": [NOON, None], "took": [timedelta(days=9, microseconds=1), None]})
    frame["count"] = pd.array([1, None], "Int64")
    assert repr(zc.decode(zc.encode(frame.to_dict("records")))) == repr(
        [{"at": NOON, "took": timedelta(days=9, microseconds=1), "count": 1}, dict.fromkeys(frame)]
    )


@pytest.mark.parametrize(
    ("value", "problem"),
    [
        (pd.Timestamp(1), "nanoseconds"),
        (pd.Timedelta(-1), "nanoseconds"),
        (pd.Timestamp(np.datetime64("10000-01-01", "s")), "out of the range"),
        (pd.Timedelta(np.timedelta64(2**50, "s")), "out of the range"),
        ({None: 1, pd.NaT: 2}, "keys would be equal"),
        ({(1, pd.NaT), (1, None)}, "keys would be equal"),
    ],
    ids=["time", "duration", "late", "long", "dict", "set"],
)
def test_what_would_not_arrive_equal_is_refused_with_its_place(value, problem):
    with pytest.raises(zc.EncodeError, match=problem) as caught:
        zc.encode({"part": value})
    assert caught.value.path == "message[<key at index 0>]"


@dataclass
class Trip:
    start: pd.Timestamp
    end: pd.Timestamp
    took: pd.Timedelta | None


def test_an_annotation_restores_the_class_of_pandas():
    for trip in (Trip(pd.Timestamp(NOON), pd.NaT, None), Trip(pd.NaT, pd.NaT, pd.Timedelta(days=1))):
        assert repr(received(Trip, trip)) == repr(trip)
    with pytest.raises(zc.DecodeError, match="must be datetime"):
        received(pd.Timestamp, 5)


@pytest.mark.parametrize("value", [pd.Timestamp(NOON), pd.NA], ids=["Timestamp", "NA"])
def test_a_step_has_the_fingerprints_of_the_release_that_could_not_encode_it(value):
    assert fingerprint((value,)) == fingerprint((print,))
    assert full_fingerprint((value,)) == full_fingerprint((print,))
