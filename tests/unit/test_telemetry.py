"""Telemetry: order of the handlers, and handlers that raise."""

from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from zmqcluster import telemetry

Events = list[tuple[str, str, Mapping[str, Any]]]


@pytest.fixture
def events() -> Iterator[Events]:
    """The events that the handlers of ``listen`` got. The handlers are detached after the test."""
    events: Events = []
    yield events
    for handlers in telemetry._handlers.values():
        for handler_id in [each for each in handlers if each.startswith("test")]:
            del handlers[handler_id]


def listen(events: Events, handler_id: str, event: str) -> None:
    telemetry.attach(handler_id, event, lambda name, fields: events.append((handler_id, name, fields)))


def test_emit_calls_the_handlers_in_the_order_of_attaching(events: Events) -> None:
    for handler_id in ("test 2", "test 1"):
        listen(events, handler_id, "event")
    listen(events, "test 3", "other")
    telemetry.emit("event", pid=7, reason="x")
    fields = {"pid": 7, "reason": "x"}
    assert events == [("test 2", "event", fields), ("test 1", "event", fields)]


def test_emit_without_handlers(events: Events) -> None:
    listen(events, "test", "event")
    telemetry.emit("an event of nobody", x=1)
    assert events == []


def test_attach_with_the_same_id_raises(events: Events) -> None:
    listen(events, "test", "event")
    listen(events, "test", "another event")
    with pytest.raises(ValueError, match=r"'test'.*'event'"):
        listen(events, "test", "event")


def test_attach_of_an_async_handler_or_another_type_raises() -> None:
    async def measure(event: str, fields: Any) -> None: ...

    for wrong in (measure, None, "measure"):
        with pytest.raises(TypeError, match="a handler is a plain function"):
            telemetry.attach("test", "event", wrong)  # type: ignore[arg-type]
    assert not telemetry.detach("test", "event")


def test_detach_returns_whether_the_handler_was_attached(events: Events) -> None:
    listen(events, "test", "event")
    assert telemetry.detach("test", "event") is True
    assert telemetry.detach("test", "event") is False
    telemetry.emit("event")
    assert events == []


def test_handler_that_raises_is_detached_and_reported(events: Events, caplog: pytest.LogCaptureFixture) -> None:
    error = RuntimeError("broken handler")

    def breaks(event: str, fields: Mapping[str, Any]) -> None:
        raise error

    telemetry.attach("test broken", "event", breaks)
    listen(events, "test", "event")
    listen(events, "test failed", telemetry.FAILED)
    telemetry.emit("event", n=1)
    telemetry.emit("event", n=2)
    assert events == [
        ("test failed", telemetry.FAILED, {"handler_id": "test broken", "failed_event": "event", "error": error}),
        ("test", "event", {"n": 1}),
        ("test", "event", {"n": 2}),
    ]
    assert len(caplog.records) == 1


def test_failed_event_handler_that_raises_is_detached_and_not_reported(
    events: Events, caplog: pytest.LogCaptureFixture
) -> None:
    def breaks(event: str, fields: Mapping[str, Any]) -> None:
        raise RuntimeError("broken too")

    telemetry.attach("test broken", "event", breaks)
    telemetry.attach("test failed", telemetry.FAILED, breaks)
    telemetry.emit("event")
    texts = [record.getMessage() for record in caplog.records]
    assert ["'test broken' of 'event'" in texts[0], f"'test failed' of {telemetry.FAILED!r}" in texts[1]] == [
        True,
        True,
    ]
    assert telemetry.detach("test failed", telemetry.FAILED) is False


def test_handler_detached_during_an_event_still_gets_this_event(events: Events) -> None:
    def detaches(event: str, fields: Mapping[str, Any]) -> None:
        telemetry.detach("test", "event")

    telemetry.attach("test first", "event", detaches)
    listen(events, "test", "event")
    telemetry.emit("event", n=1)
    telemetry.emit("event", n=2)
    assert [fields["n"] for _, _, fields in events] == [1]


def test_span_emits_exception_for_a_base_exception(events: Events) -> None:
    listen(events, "test", "work.exception")
    with pytest.raises(KeyboardInterrupt), telemetry.span("work"):
        raise KeyboardInterrupt
    ((_, _, fields),) = events
    assert isinstance(fields["error"], KeyboardInterrupt)
