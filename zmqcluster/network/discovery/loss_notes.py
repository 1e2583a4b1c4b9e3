"""Notes for a subscriber whose message waits, or has left without it. A note becomes a gap if its publisher ends.

    <run directory>/nodes/SUBSCRIBER.notes/PUBLISHER SCOPE_HASH      an empty file

A publisher removes its notes once it has met the subscriber, and no message waits. The other notes are removed with the
subscriber's entry. A subscriber that stays suspended while many scripts come and go gets one note for all further
publishers of a scope.
"""

import contextlib
import os
from collections.abc import Container, Iterable
from pathlib import Path

from zmqcluster.core import hash64

SUFFIX = ".notes"
NOTES_MAX = 1_000
MANY_PUBLISHERS = "many"  # the name of a node has an @


def _folder(directory: Path, subscriber: str) -> Path:
    return directory / f"{subscriber}{SUFFIX}"


def leave_note(directories: Iterable[Path], subscriber: str, publisher: str, scope: str) -> bool:
    """Return whether any directory has the note."""
    is_written = False
    for directory in directories:
        with contextlib.suppress(OSError):
            folder = _folder(directory, subscriber)
            folder.mkdir(mode=0o700, exist_ok=True)
            has_room = len(os.listdir(folder)) < NOTES_MAX
            (folder / f"{publisher if has_room else MANY_PUBLISHERS} {hash64(scope)}").touch(mode=0o600)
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


def remove_notes(directories: Iterable[Path], subscriber: str, publishers: Container[str] | None = None) -> None:
    """Remove the notes of some publishers, or all notes and their folder."""
    for directory in directories:
        folder = _folder(directory, subscriber)
        with contextlib.suppress(OSError):
            for name in os.listdir(folder):
                if publishers is None or name.partition(" ")[0] in publishers:
                    (folder / name).unlink(missing_ok=True)
            if publishers is None:  # otherwise another publisher may be about to write
                folder.rmdir()
