"""Failure detectors without nodes: their heartbeats and probes arrive at once, or are cut.

    Detectors("abc").cut("a", "b") ; run_ms(...) ; down("a") == {"b": for how long it was silent}

Each detector is that of production, and time moves in ticks. ``is_plain=True`` uses a simple one to compare with: it
ignores its own pauses, and has no helpers.
"""

from __future__ import annotations

from collections.abc import Iterable
from random import Random

from zmqcluster.network.protocol.effects import Effect, Emit, Send
from zmqcluster.network.protocol.failure_detector.detector import FailureDetector
from zmqcluster.network.protocol.failure_detector.detector_events import PeerSilent
from zmqcluster.network.protocol.timing import Timing


class PlainDetector:
    """Declares a peer down that was silent for longer than T."""

    def __init__(self, silence_ms: int) -> None:
        self._silence_ms = silence_ms
        self._heard_ms: dict[str, int] = {}

    def on_node_up(self, peer: str, now_ms: int) -> None:
        self._heard_ms[peer] = now_ms

    def on_heartbeat(self, peer: str, number: int, lag_ms: int, now_ms: int) -> list[Effect]:
        return self.on_message(peer, number, now_ms)

    def on_message(self, peer: str, message: object, now_ms: int) -> list[Effect]:
        if peer in self._heard_ms:
            self._heard_ms[peer] = now_ms
        return []

    def on_tick(self, now_ms: int) -> list[Effect]:
        silent = {peer: now_ms - at_ms for peer, at_ms in self._heard_ms.items() if now_ms - at_ms > self._silence_ms}
        for peer in silent:
            del self._heard_ms[peer]
        return [Emit(PeerSilent(peer, silent_ms)) for peer, silent_ms in silent.items()]


class Detectors:
    """A detector for each of ``names``, which all have sessions with each other."""

    def __init__(self, names: Iterable[str], *, timing: Timing | None = None, is_plain: bool = False) -> None:
        self.names = list(names)
        self.timing = timing or Timing.local()
        self.now_ms = 0
        self.published_count = 0
        self.sent_count = 0
        self._cores: dict[str, FailureDetector | PlainDetector] = {}
        self._cut: set[tuple[str, str]] = set()
        self._paused: set[str] = set()
        self._waiting: dict[str, list[tuple[str, object]]] = {}
        self._down: dict[str, dict[str, int]] = {name: {} for name in self.names}
        for name in self.names:
            self._cores[name] = core = self._make(name, is_plain)
            for peer in self.names:
                if peer != name:
                    core.on_node_up(peer, 0)

    def _make(self, name: str, is_plain: bool) -> FailureDetector | PlainDetector:
        if is_plain:
            return PlainDetector(self.timing.silence_ms)
        return FailureDetector(self.timing.limits, Random(name).sample)

    @classmethod
    def of_count(cls, count: int, *, timing: Timing | None = None, is_plain: bool = False) -> Detectors:
        return cls([f"n{number:04}" for number in range(count)], timing=timing, is_plain=is_plain)

    def core(self, name: str) -> FailureDetector | PlainDetector:
        return self._cores[name]

    # --- faults

    def cut(self, one: str, other: str) -> None:
        """Drop all messages between two, in both directions."""
        self._cut |= {(one, other), (other, one)}

    def pause(self, name: str) -> None:
        """Stop the process: it sends no heartbeats and has no ticks, and its messages wait."""
        self._paused.add(name)

    def resume(self, name: str) -> None:
        """Continue the process: first with a tick, then with the messages that waited."""
        self._paused.discard(name)
        self._perform(name, self._cores[name].on_tick(self.now_ms))
        for source, message in self._waiting.pop(name, ()):
            self._receive(source, name, message)

    # --- time

    def run_ms(self, ms: int) -> None:
        end_ms = self.now_ms + ms
        while self.now_ms + self.timing.tick_ms <= end_ms:
            self.now_ms += self.timing.tick_ms
            running = [name for name in self.names if name not in self._paused]
            if self.now_ms % self.timing.beat_ms < self.timing.tick_ms:
                self._send_heartbeats(running)
            for name in running:
                self._perform(name, self._cores[name].on_tick(self.now_ms))

    def _send_heartbeats(self, running: list[str]) -> None:
        number = self.now_ms // self.timing.beat_ms
        for name in running:
            self.published_count += 1
            for peer in self.names:
                if peer != name:
                    self._deliver(name, peer, number)

    def _deliver(self, source: str, target: str, message: object) -> None:
        """Deliver a probe, or a heartbeat, which is its number."""
        if (source, target) in self._cut:
            return
        if target in self._paused:
            self._waiting.setdefault(target, []).append((source, message))
        else:
            self._receive(source, target, message)

    def _receive(self, source: str, target: str, message: object) -> None:
        core = self._cores[target]
        if isinstance(message, int):
            self._perform(target, core.on_heartbeat(source, message, 0, self.now_ms))
        else:
            self._perform(target, core.on_message(source, message, self.now_ms))

    def _perform(self, name: str, effects: list[Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Send):
                self.sent_count += 1
                self._deliver(name, effect.peer, effect.message)
            elif isinstance(effect, Emit) and isinstance(effect.event, PeerSilent):
                self._down[name][effect.event.peer] = effect.event.silent_ms

    # --- results

    def down(self, name: str) -> dict[str, int]:
        """Return the peers that ``name`` has declared down, and for how long each was silent."""
        return self._down[name]

    def scores(self) -> dict[str, int]:
        """Return the local health scores; 0 is well."""
        return {name: core.health.score for name, core in self._cores.items() if isinstance(core, FailureDetector)}
