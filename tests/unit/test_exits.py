"""Exit reasons: equality, encoding, and which ends are expected."""

import dataclasses
from typing import Any

import pytest

from zmqcluster import exits
from zmqcluster.core import decode, encode
from zmqcluster.network.protocol.restart_policy import counts_towards_limit
from zmqcluster.runtime.scheduler_hooks import reason_of

REASONS: list[Any] = [
    exits.Normal(),
    exits.Shutdown(),
    exits.Shutdown(("detail", 1)),
    exits.Kill(),
    exits.Killed(),
    exits.NoProcess(),
    exits.NoConnection("b@10.0.0.7:7101"),
    exits.TimedOut("init"),
    exits.NameConflict("key", "value", "registry", "winner"),
    exits.NameLost("key", "registry", 7),
    exits.Superseded("donors", "aisha"),
    exits.BadReturn("init", "'x'"),
    exits.Crashed("ValueError", "boom", "Traceback ..."),
]


def test_each_reason_class_has_a_sample() -> None:
    classes = {getattr(exits, name) for name in exits.__all__ if name not in ("ExitReason", "is_expected")}
    assert {type(reason) for reason in REASONS} == classes


@pytest.mark.parametrize("reason", REASONS, ids=repr)
def test_decoded_reason_is_equal(reason: Any) -> None:
    assert decode(encode(reason)) == reason


@pytest.mark.parametrize("reason", REASONS, ids=repr)
def test_reason_is_frozen_and_hashable(reason: Any) -> None:
    assert hash(reason) == hash(dataclasses.replace(reason))
    with pytest.raises((dataclasses.FrozenInstanceError, AttributeError, TypeError)):
        reason.detail = "other"


@pytest.mark.parametrize("reason", REASONS, ids=repr)
def test_only_normal_shutdown_and_name_conflict_are_expected(reason: Any) -> None:
    expected = isinstance(reason, exits.Normal | exits.Shutdown | exits.NameConflict)
    assert exits.is_expected(reason) is expected


@pytest.mark.parametrize("reason", ["normal", None, 0, exits.Normal, ("shutdown",)])
def test_other_values_are_not_expected(reason: Any) -> None:
    assert exits.is_expected(reason) is False


def test_crashed_compares_and_is_sent_without_its_exception() -> None:
    error = ValueError("boom")
    reason = exits.Crashed("ValueError", "boom", "a long trace", error)
    assert reason == exits.Crashed("ValueError", "boom", "a long trace")
    assert repr(reason) == "Crashed(kind='ValueError', text='boom')"
    arrived: Any = decode(encode(reason))
    assert arrived.exception is None


def test_bus_handler_arrives_on_another_node() -> None:
    crash = exits.Crashed("ValueError", "boom", "Traceback (most recent call last):\n  File 'till.py':\nValueError\n")
    arrived: Any = [decode(encode(each)) for each in (crash, crash._in_bus_handler("Till.take"))]
    assert [each.bus_handler for each in arrived] == [None, "Till.take"]


def test_text_of_an_exception_does_not_exempt_a_crash_from_the_limit() -> None:
    reason = reason_of(ValueError(f"boom\n{exits.HANDLER_LINE}Till.take:"))
    assert counts_towards_limit(reason, max_restarts=3)


def test_a_bad_return_can_be_logged_as_a_crash() -> None:
    reason = exits.BadReturn("handle_info('news')", "Ignore(...)")
    assert (reason.kind, reason.text) == ("UsageError", "handle_info('news') returned Ignore(...)")
