"""The programs of the tests of direct sends. Each has a ``Probe`` beside its Bus."""

from __future__ import annotations

import gc
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import Any

import zmqcluster as zc

PAUSE_S = 0.002  # ends a series of messages


class Probe:
    """Shows the direct sends of a program, and records each interpreted function that is called during one."""

    def __init__(self, bus: zc.Bus) -> None:
        bus.subscribers("started")
        self.scheduler = bus._lifetime.current._scheduler
        self.loop = self.scheduler.loop
        self.activity = self.loop.call_soon.__self__
        self.interpreted: set[str] = set()

    @property
    def count(self) -> int:
        return self.activity.direct_sends_count

    def watch(self) -> None:
        """Watch this thread and later ones. Nearly every allocation starts a collection, which calls a function."""
        sys.setprofile(self._on_event)
        threading.setprofile(self._on_event)
        gc.callbacks.append(lambda *_: None)
        gc.freeze()
        gc.set_threshold(1, 1_000_000)

    def _on_event(self, frame: FrameType, event: str, _: object) -> None:
        if event == "call" and self.activity.is_in_direct_send:
            self.interpreted.add(frame.f_code.co_qualname)

    def is_direct(self, send: Callable[[], object]) -> bool:
        time.sleep(PAUSE_S)
        before = self.count
        send()
        return self.count > before

    def until_direct(self, send: Callable[[], object]) -> None:
        while not self.is_direct(send):
            pass

    def on_loop(self, function: Callable[..., object], *arguments: Any) -> None:
        done = threading.Event()
        self.loop.call_soon_threadsafe(function, *arguments)
        self.loop.call_soon_threadsafe(done.set)
        done.wait()


def serve_records(bus: zc.Bus, **options: Any) -> None:
    """Answer "echo", and answer "take" with the values of the topic "feed" up to the next None."""
    with bus.subscribe("feed", **options) as messages:
        bus.serve("echo", lambda value: value)
        bus.serve("take", lambda: list(iter(lambda: messages.get().value, None)))
        print("ready")
        bus.wait()


def take_records(bus: zc.Bus) -> list[Any]:
    bus.publish("feed", None)
    return bus.request("take", timeout_s=30)
