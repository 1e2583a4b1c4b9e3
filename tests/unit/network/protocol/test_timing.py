"""The presets of ``Timing``, and the values that it refuses."""

from dataclasses import replace

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.network.protocol.replication.replicated_map import DIGEST_MS
from zmqcluster.network.protocol.timing import Timing
from zmqcluster.support.constants import SETUP_MS_MAX

PRESETS = {"local": Timing.local(), "lan": Timing.lan(), "wan": Timing.wan()}


def test_presets_then_each_has_longer_intervals_than_the_one_before() -> None:
    assert [timing.silence_ms for timing in PRESETS.values()] == [600, 2_000, 10_000]
    assert [timing.beat_ms for timing in PRESETS.values()] == [100, 250, 1_000]


@pytest.mark.parametrize("name", PRESETS)
def test_preset_then_a_stall_shows_before_a_suspicion(name: str) -> None:
    timing = PRESETS[name]
    assert timing.stalled_ms + timing.beat_ms <= timing.silence_ms // 2
    assert timing.goodbye_ms < timing.setup_ms


def test_presets_then_only_distant_regions_have_more_time_to_answer() -> None:
    assert [timing.round_trip_ms for timing in PRESETS.values()] == [250, 250, 1_000]
    assert [timing.dial_ms for timing in PRESETS.values()] == [500, 500, 2_000]
    assert [timing.digest_ms for timing in PRESETS.values()] == [DIGEST_MS, DIGEST_MS, 2_000]
    assert [timing.setup_ms for timing in PRESETS.values()] == [SETUP_MS_MAX, SETUP_MS_MAX, 16_000]


@pytest.mark.parametrize(
    ("change", "rule"),
    [
        ({"tick_ms": 0}, "tick_ms is at least 1"),
        ({"tick_ms": 101}, "not longer than beat_ms"),
        ({"silence_ms": 300}, "more than 3 heartbeats"),
        ({"stalled_ms": 49}, "at least 2 ticks"),
        ({"hung_ms": 900}, "hung_ms"),
        ({"verify_ms": 24}, "verify_ms"),
        ({"round_trip_ms": 0}, "round_trip_ms"),
        ({"goodbye_ms": 7_000}, "goodbye_ms"),
        ({"retry_ms": 0}, "retry_ms"),
        ({"retry_ms": 5_001}, "retry_ms"),
        ({"rejoin_ms": -1}, "rejoin_ms"),
    ],
)
def test_contradicting_intervals_then_config_error_with_the_rule(change: dict[str, int], rule: str) -> None:
    with pytest.raises(ConfigError, match=rule):
        replace(Timing.local(), **change)


def test_unknown_interval_then_type_error() -> None:
    with pytest.raises(TypeError):
        replace(Timing.local(), heartbeat_ms=5)
