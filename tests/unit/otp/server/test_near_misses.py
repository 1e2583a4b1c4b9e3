"""Settings of a server class: other uses of their names, and the warning for a near miss."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest

import zmqcluster as zc


def durable(**attributes: Any) -> Any:
    body = {"__annotations__": {"total": int}, "__module__": __name__, "total": 0, **attributes}
    return type("Cart", (zc.GenServer,), body, durable="near misses")


async def start(cls: Any) -> Any:
    await zc.Supervisor.start_link([workers := zc.Workers(cls)])
    return await workers["a"].ping()


def ping(self: Any) -> None:
    pass


def read(self: Any) -> Any:
    return self.sleep_after


async def read_later(self: Any) -> Any:
    return self.sleep_after


@pytest.mark.parametrize(
    ("name", "value", "setting"),
    [
        ("sleep_after", 60, "sleep_after_s"),
        ("sleep_after_seconds", 0.5, "sleep_after_s"),
        ("slep_after_s", 60, "sleep_after_s"),
        ("forget_after", timedelta(days=1), "forget_after_s"),
        ("keep_failed_jobs", None, "keep_failed_jobs_s"),
        ("verison", 2, "version"),
        ("max_delivery_attempt", 2, "max_delivery_attempts"),
        ("mailbox_bounds", 2, "mailbox_bound"),
    ],
)
async def test_near_miss_gets_a_warning(node, caplog, name: str, value: object, setting: str) -> None:
    await start(durable(ping=zc.call(ping), **{name: value}))
    assert caplog.messages == [f"Cart.{name} is not a setting, so zmqcluster ignores it. Did you mean {setting}?"]


@pytest.mark.parametrize(
    "attributes",
    [
        {"sweep_after_s": 1, "retry_after_s": 1, "api_version": 2, "revision": 2, "max_attempts": 3, "VERSION": 3},
        {"versions": (1, 2)},
        {"sleep_after": 1, "sleep_after_s": 60},
        {"sleep_after": 1, "__annotations__": {"sleep_after": int}},
        *({"sleep_after": 1, "read": kind(read)} for kind in (zc.call, property, classmethod, lambda plain: plain)),
        {"sleep_after": 1, "read_later": zc.job(read_later)},
    ],
)
async def test_attribute_of_the_program_gets_none(node, caplog, attributes: dict[str, Any]) -> None:
    await start(durable(ping=zc.call(ping), **attributes))
    assert caplog.messages == []


def test_declarations_hide_no_setting_of_a_later_base() -> None:
    class Sleepy:
        version, sleep_after_s = 3, 60

    class Mixed(zc.GenServer, Sleepy):
        pass

    assert (Mixed.version, Mixed().sleep_after_s) == (3, 60)


async def test_version_may_be_a_method_or_a_state(node, caplog) -> None:
    class Build(zc.GenServer):
        @zc.call
        def version(self) -> str:
            return "1.2"

    class Handshake(zc.StateMachine):
        def version(self, event: object) -> None:
            pass

    assert await (await Build.start_link()).version() == "1.2"
    assert caplog.messages == []


async def test_version_may_be_a_saved_attribute(node) -> None:
    class Page(zc.GenServer, durable="pages with a version"):
        version: int

        def init(self) -> None:
            self.version = getattr(self, "version", 7)

        @zc.call
        def ping(self) -> int:
            return self.version

    assert await start(Page) == 7
