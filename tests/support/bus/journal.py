"""A program's journal: a file with a line of JSON for each event, which begins with the machine's monotonic time.

The program writes it through ``Journal``, also with the last release. A test reads it through ``JournalReader``.
"""

from __future__ import annotations

import json
import logging
import os
import time
from pathlib import Path
from typing import Any

import zmqcluster as zc

Event = list[Any]


def _line(event: tuple[object, ...]) -> bytes:
    return f"{json.dumps([time.monotonic(), *event])}\n".encode()


def note_in(path: str, *event: object) -> None:
    """Add an event to the journal of another process."""
    with Path(path).open("ab") as file:
        file.write(_line(event))


class Journal(logging.Handler):
    """Besides the program's own events, it has "up" and "down" for each session, and each "warning"."""

    def __init__(self, path: str) -> None:
        super().__init__(logging.WARNING)
        self._descriptor = os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT)
        zc.telemetry.attach("journal", "zmqcluster.node.up", self._on_session)
        zc.telemetry.attach("journal", "zmqcluster.node.down", self._on_session)
        logging.getLogger().addHandler(self)

    def note(self, *event: object) -> None:
        os.write(self._descriptor, _line(event))

    def emit(self, record: logging.LogRecord) -> None:
        self.note("warning", self.format(record))

    def _on_session(self, event: str, fields: dict[str, Any]) -> None:
        self.note(event.rpartition(".")[2], fields["node"], fields["peer"], fields.get("reason"))


class JournalReader:
    """The events that have been read, and by these the name of the program's node and of its peers."""

    def __init__(self, path: Path) -> None:
        path.touch()
        self.events: list[Event] = []
        self.name = ""
        self.peers: set[str] = set()
        self._path = path
        self._read_bytes = 0

    def read(self) -> None:
        with self._path.open("rb") as file:
            file.seek(self._read_bytes)
            *lines, _ = file.read().split(b"\n")
        for line in lines:
            self._read_bytes += len(line) + 1
            self.events.append(json.loads(line))
            match self.events[-1]:
                case [_, "up", name, peer, _]:
                    self.name = name
                    self.peers.add(peer)
                case [_, "down", _, peer, _]:
                    self.peers.discard(peer)

    def find(self, *kinds: str, since_s: float = 0.0) -> list[Event]:
        """Read the journal, and return its events of these kinds."""
        self.read()
        return [each for each in self.events if each[1] in kinds and each[0] >= since_s]

    def troubles(self, since_s: float) -> list[Event]:
        """Return the lost sessions, and the warnings other than of a blocked loop, which a busy machine causes."""
        return [each for each in self.find("down", "warning", since_s=since_s) if "event loop" not in each[2]]
