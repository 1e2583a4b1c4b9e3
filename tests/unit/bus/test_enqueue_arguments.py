"""The delays, ids and positional arguments that a producer passes, and what it gets back."""

import re
import time
from datetime import timedelta

import pytest

import zmqcluster as zc


@pytest.fixture
def bus(tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    with zc.Bus("shop", store=str(tmp_path / "shop.db")) as bus:
        yield bus


def test_message_can_be_parked_for_any_number_of_years(bus):
    bus.consume("t", print, queue="q")
    for years in range(1, 100):
        bus.enqueue("t", "parked", delay_s=timedelta(days=365 * years).total_seconds())
        bus.enqueue("t", "parked", delay_s=years * 365.25 * 86_400)
    assert bus.stored_queue("q").counts().delayed == 2 * 99


@pytest.mark.parametrize("delay_s", [2e9, 1_999_999_999, 2**31 - 1, 25_000 * 86_400, 3e9])
def test_constant_for_never_is_accepted_when_the_calendar_reaches_it(bus, monkeypatch, delay_s):
    bus.consume("t", print, queue="q")
    with monkeypatch.context() as patch:
        patch.setattr(time, "time", lambda: delay_s - 60.5)
        bus.enqueue("t", "parked", delay_s=delay_s)
    assert bus.stored_queue("q").counts().delayed == 1


@pytest.mark.parametrize("delay_s", [float("nan"), float("inf"), True, "5", None, timedelta(1), [1], 1e12])
def test_bad_delay_is_a_config_error(bus, delay_s):
    with pytest.raises(zc.ConfigError, match="delay_s"):
        bus.enqueue("t", 1, delay_s=delay_s)


def test_generated_ids_of_one_call_are_32_hex_digits_in_order(bus):
    ids = bus.enqueue_many("t", range(500))
    assert ids == sorted(set(ids))
    assert all(re.fullmatch("[0-9a-f]{32}", each) for each in [*ids, bus.enqueue("t", 0)])


def test_join_with_a_positional_timeout_raises_timeout_error(bus):
    bus.consume("t", print, queue="q")
    message_id = bus.enqueue("t", 1, delay_s=3_600)
    queue = bus.stored_queue("q")
    with pytest.raises(TimeoutError, match="the stored queue 'q' has not finished within 0 s"):
        queue.join(0)
    assert queue.cancel(message_id) is True
    assert not any(queue.join(0))


def test_publish_takes_four_positional_arguments(bus):
    bus.publish("settings", 1, {"by": "amy"}, True)
    with bus.subscribe("settings") as settings:
        assert settings.get(timeout_s=20).headers == {"by": "amy"}
    with pytest.raises(TypeError):
        bus.publish("settings", 1, None, False, 5)
