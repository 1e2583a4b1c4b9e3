"""Notes on the stores whose queues the programs of this host have used. A queue outlives its last program.

    <run directory>/stores/HASH.json      a ``StoreNote``, for each cluster and store

Rule: a note has no address of a database, which may contain a password.
"""

import contextlib
import json
import time
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from zmqcluster.core import hash64
from zmqcluster.support.system.files import write_private

NOTES_MAX = 100


class StoreNote(NamedTuple):
    """``node`` has last used the store at the Unix time ``used_s``. ``file`` is "" unless the store is SQLite."""

    cluster: str
    identity: str
    file: str
    node: str
    used_s: float


def note_store(run_dirs: Iterable[Path], cluster: str, identity: str, file: str, node: str) -> None:
    note = StoreNote(cluster, identity, file, node, time.time())
    for run_dir in run_dirs:
        folder = run_dir / "stores"
        with contextlib.suppress(OSError):  # the disk is full, or another program removes the same old note
            folder.mkdir(mode=0o700, exist_ok=True)
            draft = folder / f"{hash64(node)}.draft"
            write_private(draft, json.dumps(note._asdict()))
            draft.replace(folder / f"{hash64(ascii((cluster, file or identity)))}.json")
            for old in sorted(folder.iterdir(), key=lambda each: each.stat().st_mtime)[:-NOTES_MAX]:
                old.unlink()


def read_stores(run_dirs: Iterable[Path], cluster: str) -> list[StoreNote]:
    """Return the latest note of each store of a cluster."""
    notes = []
    for path in (each for run_dir in run_dirs for each in (run_dir / "stores").glob("*.json")):
        with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
            fields = json.loads(path.read_bytes())
            texts = [str(fields[name]) for name in StoreNote._fields[:-1]]
            notes.append(StoreNote._make([*texts, float(fields["used_s"])]))
    ours = sorted((each for each in notes if each.cluster == cluster), key=lambda each: each.used_s)
    return list({each.file or each.identity: each for each in ours}.values())
