"""A durable server's state as its last finished handler has left it, for a stream that runs beside the mailbox.

A *stream* is a method of the server that is an async generator. It runs in a process of its own, also while a handler
is half way through a change. A state is *settled* when a handler has returned, and the state is encoded for the store.

The stream gets copies of the attributes, decoded from those bytes, so it never sees half of a change. A change to such
a copy would not be saved, and is an error at the next ``yield``. A Log or a Table shows only the rows that belong to
those bytes.
"""

from collections import deque
from typing import Any, NamedTuple, NoReturn

from zmqcluster.core import Call, encode
from zmqcluster.durable.rows.collection import RowId, ServerRows
from zmqcluster.durable.rows.stored_format import ROWS
from zmqcluster.durable.state.fields import IMMUTABLE
from zmqcluster.durable.state.saved_state import OWN_KEY, SavedState
from zmqcluster.durable.state.state_format import decode_entries
from zmqcluster.errors import EncodeError, UsageError
from zmqcluster.runtime.process import dictionary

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
    """What one stream reads of its server. It implements ``StreamState``. ``stream`` names the stream in errors."""

    def __init__(self, state: SavedState, stream: str) -> None:
        self._state = state
        self._stream = stream
        self._encoded: bytes | None = None
        self._entries: dict[str, Any] = {}
        self._copies: dict[str, Copy] = {}
        self._older_copies: deque[Copy] = deque(maxlen=OLDER_COPIES_MAX)

    @property
    def encoded(self) -> bytes:
        return self._state.encoded

    def enter_process(self) -> None:
        dictionary()[OWN_KEY] = self._state.store_key  # for ``zc.own_key()``

    def check_if_old(self) -> None:
        """Ask the store whether this instance has the latest state, if the last such check is too old."""
        self._state.check_if_old()

    def confirm(self, confirmed: Call) -> None:
        self._state.confirm(confirmed)

    def read(self, name: str) -> Any:
        """Return a copy of a durable attribute, or a read-only view if it is a Log or a Table."""
        declared = self._state.fields.collections.get(name)
        if declared is not None:
            return declared.cls._of(SettledRows(self._state, self), name)
        return self._watched(name)

    def entries(self) -> dict[str, Any]:
        if self._encoded is not self._state.encoded:
            self._encoded = self._state.encoded
            self._entries = decode_entries(self._encoded)
        return self._entries

    def _watched(self, name: str) -> Any:
        """Return the value of a field. If it is mutable, remember its bytes, to notice a change by the generator."""
        value = self.entries().get(name)
        before = self._copies.get(name)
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


class SettledRows(ServerRows):
    """The source of a stream's Log or Table: that of its server, without what the running handler has written."""

    def __init__(self, state: SavedState, settled: SettledState) -> None:
        super().__init__(state)
        self._settled = settled

    def head(self, name: str) -> list[Any]:
        head: list[Any] | None = self._settled.entries().get(ROWS, {}).get(name)
        if head is None:
            raise UsageError(f"{self.place(name)} was dropped or renamed by code_change")
        return head

    def own_writes(self) -> dict[RowId, bytes | None]:
        return {}

    def writable(self, name: str) -> NoReturn:
        raise self._settled.refusal(ROWS)
