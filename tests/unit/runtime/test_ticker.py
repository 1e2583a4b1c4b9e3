"""The periodic tick of a node."""

from types import SimpleNamespace

import pytest

from zmqcluster.runtime.connections import ticker


@pytest.mark.parametrize(
    ("is_aligned", "wall_s", "delay_s"), [(True, 7.03, 0.07), (True, 7.099, 0.101), (False, 7.03, 0.1)]
)
def test_next_tick_is_at_a_multiple_of_the_interval_if_aligned(monkeypatch, is_aligned, wall_s, delay_s) -> None:
    monkeypatch.setattr(ticker, "time", SimpleNamespace(time=lambda: wall_s))
    delays = []
    loop = SimpleNamespace(time=lambda: 1.0, call_later=lambda delay_s, _: delays.append(delay_s))
    tick = ticker.Ticker(loop, 0.1, [], lambda now_ms: now_ms, lambda _: None, is_aligned=is_aligned)
    tick()
    assert delays == [tick.delay_s] == [pytest.approx(delay_s)]
