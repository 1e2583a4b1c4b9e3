"""Single entries of a stored state, read and replaced without the classes of the program. See state_format.py."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from zmqcluster.core import decode, encode
from zmqcluster.native.codec import encode_noted
from zmqcluster.native.notes import Undecoded
from zmqcluster.otp.durable.state_format import noted_entries, split_entries

__all__ = ["FORMER_LIVES", "IMPORTING", "entry_of", "is_placeholder", "with_entries"]

IMPORTING = "zc.importing"  # [life, Unix time in ms] of an import that is writing the rows of the next life
FORMER_LIVES = "zc.former_lives"  # the numbers that this life had before imports; letters in transit name them


def entry_of(state: bytes | None, name: str) -> Any:
    """Return an internal entry of a state, or None. Raises DecodeError."""
    content = noted_entries(state).get(name) if state is not None and name.encode() in state else None
    return None if content is None else decode(content)


def with_entries(state: bytes, changed: Mapping[str, object], removed: tuple[str, ...] = ()) -> bytes:
    """Return ``state`` with some entries set and others removed. Raises DecodeError."""
    if not changed and not any(name.encode() in state for name in removed):
        return state
    noted_entries(state)  # which checks the notes
    kept = {name: Undecoded(content) for name, content in split_entries(state).items() if name not in removed}
    return encode_noted({**kept, **changed})[0]


def is_placeholder(state: bytes | None) -> bool:
    """Whether an unfinished import has written this state for a server that had none."""
    return state is not None and state.startswith(_PLACEHOLDER_START)


_PLACEHOLDER_START = encode({IMPORTING: None})[:-1]
