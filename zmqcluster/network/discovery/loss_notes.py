"""Notes for a subscriber that did not answer in time. A note becomes a gap if its publisher ends before the two meet.

    <run directory>/nodes/SUBSCRIBER.notes/PUBLISHER SCOPE_HASH      an empty file

A publisher removes its notes when it meets the subscriber. The other notes are removed with the subscriber's entry.
"""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path

from zmqcluster.core import hash64

__all__ = ["leave_note", "read_notes", "remove_notes"]


def _folder(directory: Path, subscriber: str) -> Path:
    return directory / f"{subscriber}.notes"


def leave_note(directories: Iterable[Path], subscriber: str, publisher: str, scope: str) -> bool:
    """Return whether any directory has the note."""
    is_written = False
    for directory in directories:
        with contextlib.suppress(OSError):
            _folder(directory, subscriber).mkdir(mode=0o700, exist_ok=True)
            (_folder(directory, subscriber) / f"{publisher} {hash64(scope)}").touch()
            is_written = True
    return is_written


def read_notes(directories: Iterable[Path], subscriber: str) -> dict[str, set[str]]:
    """Return the hashes of the scopes as text, by publisher."""
    notes: dict[str, set[str]] = {}
    for directory in directories:
        with contextlib.suppress(OSError):
            for name in os.listdir(_folder(directory, subscriber)):
                publisher, _, scope_hash = name.partition(" ")
                notes.setdefault(publisher, set()).add(scope_hash)
    return notes


def remove_notes(directories: Iterable[Path], subscriber: str, publisher: str | None = None) -> None:
    """Remove the notes of one publisher, or all notes and their folder."""
    for directory in directories:
        folder = _folder(directory, subscriber)
        with contextlib.suppress(OSError):
            for name in os.listdir(folder):
                if publisher in (None, name.partition(" ")[0]):
                    (folder / name).unlink(missing_ok=True)
            if publisher is None:  # otherwise another publisher may be about to write
                folder.rmdir()
