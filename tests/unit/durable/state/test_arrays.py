"""Arrays of numpy in durable servers: a change in place is noticed, and nothing compares them with ``==``."""

from dataclasses import dataclass, field
from typing import Any

import numpy as np
import pytest

import zmqcluster as zc
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.durable.jobs.fingerprints import fingerprint


class Counts(zc.GenServer, durable="test arrays"):
    totals: np.ndarray[Any, Any] = np.zeros(3)
    history: zc.Log[Any]
    by_name: zc.Table[str, Any]

    @zc.call
    def add(self, amounts: Any) -> Any:
        self.totals += amounts
        self.history.append(amounts)
        self.by_name["last"] = amounts
        return self.totals

    @zc.call
    def raise_first(self) -> None:
        self.totals[0] += 10

    @zc.call
    async def change_row(self, is_log: bool) -> None:
        row = await (self.history.get(0) if is_log else self.by_name.get("last"))
        assert row is not None
        row[0] = 99


@zc.message
@dataclass
class Sample:
    values: Any
    cache: Any = field(default=None, compare=False)


async def test_a_change_in_place_is_saved_and_the_default_is_not_shared(store: SlowStore) -> None:
    counts = await Counts.start(name="ada")
    await counts.raise_first()
    await zc.stop(counts)
    for name, expected in (("ada", [11, 1, 1]), ("bob", [1, 1, 1])):
        counts = await Counts.start(name=name)
        assert (await counts.add(np.ones(3))).tolist() == expected
        await zc.stop(counts)


async def test_a_call_with_a_key_runs_once_and_repeats_its_array(store: SlowStore) -> None:
    counts = await Counts.start(name="ada")
    for _ in range(3):
        reply = await counts.add.once("key")(np.ones(3))
        assert reply.tolist() == [1, 1, 1]
        reply[0] = 99
    await zc.stop(counts)


@pytest.mark.parametrize("is_log", [False, True])
async def test_a_changed_row_that_is_not_written_back_is_reported(store: SlowStore, is_log: bool) -> None:
    counts = await Counts.start(name="ada")
    await counts.add(np.ones(3))
    with pytest.raises(zc.ServerExited) as caught:
        await counts.change_row(is_log)
    assert "write it back" in caught.value.reason.text


@pytest.mark.parametrize("value", [np.ones(3), np.float64(1), memoryview(b"a")], ids=lambda each: type(each).__name__)
def test_a_step_has_the_fingerprint_of_the_release_that_could_not_encode_it(value: object) -> None:
    places: list[Any] = [lambda part: part, lambda part: {"a": [part]}, Sample, lambda part: Sample(1, part)]
    for place in places:
        assert fingerprint((place(value),)) == fingerprint((place(print),))
    assert fingerprint((Sample(1, value),)) != fingerprint((Sample(2, value),))
