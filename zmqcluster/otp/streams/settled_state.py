"""A durable server's state as its last finished handler has left it, for a stream that runs beside the mailbox.

Attributes are decoded from the bytes that go to the store, so they never show half of a handler's change. A change to
such a copy would not be saved, and is an error at the next ``yield``. Logs and Tables read through this object, which
takes the place of the server's SavedState and PendingRows, and has no uncommitted writes.
"""

from __future__ import annotations

from collections import deque
from typing import Any, NamedTuple, NoReturn

from zmqcluster.core import encode
from zmqcluster.errors import EncodeError, UsageError
from zmqcluster.otp.durable.fields import IMMUTABLE
from zmqcluster.otp.durable.rows.stored_format import ROWS
from zmqcluster.otp.durable.saved_state import SavedState
from zmqcluster.otp.durable.state_format import decode_entries

__all__ = ["SettledState"]

OLDER_COPIES_MAX = 8  # of attributes that have changed since; they are checked when the generator ends


class Copy(NamedTuple):
    """A value that the generator has got, and its bytes at that time."""

    name: str
    value: object
    encoded: bytes

    def has_changed(self) -> bool:
        try:
            return encode(self.value) != self.encoded
        except EncodeError:
            return True


class SettledState:
    """``stream`` names the reader of this state in errors."""

    def __init__(self, state: SavedState, stream: str) -> None:
        self._state = state
        self._stream = stream
        self._encoded: bytes | None = None
        self._entries: dict[str, Any] = {}
        self._copies: dict[str, Copy] = {}
        self._older_copies: deque[Copy] = deque(maxlen=OLDER_COPIES_MAX)
        self.fields, self.store_key, self.pid, self.writer = state.fields, state.store_key, state.pid, state.writer
        self.is_current = state.is_current

    def read(self, name: str) -> Any:
        if name in self.fields.collections:
            return self.fields.collections[name].cls._of(self, name)
        return self._watched(name)

    def _watched(self, name: str) -> Any:
        if self._encoded is not self._state.encoded:
            self._encoded = self._state.encoded
            self._entries = decode_entries(self._encoded)
        value, before = self._entries.get(name), self._copies.get(name)
        if type(value) not in IMMUTABLE and (before is None or before.value is not value):
            if before is not None:
                self._check(before)
                self._older_copies.append(before)
            self._copies[name] = Copy(name, value, encode(value))
        return value

    def check_unchanged(self, *, is_last: bool = False) -> None:
        """Raise UsageError if the generator has changed a value that it has read."""
        for copy in (*self._copies.values(), *(self._older_copies if is_last else ())):
            self._check(copy)

    def _check(self, copy: Copy) -> None:
        if copy.has_changed():
            self._copies.clear()  # it is reported once
            self._older_copies.clear()
            raise self.refusal(copy.name)

    def refusal(self, name: str) -> UsageError:
        what = "a Log or a Table" if name == ROWS else f"self.{name}"
        return UsageError(
            f"{self._stream} runs beside its server, and cannot change {what}, which is durable. Nothing was saved: "
            "make the change in a @zc.call method, and write `await self.that_method(...)` in the stream"
        )

    # --- for a Collection

    has_crashed = False
    unsettled = None
    reads = ()

    @property
    def rows(self) -> SettledState:
        return self

    @property
    def extra_fields(self) -> dict[str, Any]:
        self._watched(ROWS)
        return self._entries

    @property
    def life(self) -> int:
        return self._state.pending_rows().life

    def is_running_now(self) -> bool:
        return False

    async def query(self, request: Any, query: Any) -> Any:
        return await self._state.pending_rows().query(request, query)

    def reserve(self, size_bytes: int, what: str, name: str) -> NoReturn:
        raise self.refusal(ROWS)
