"""Query: the arguments of ``find`` and ``count`` as a range of keys, and the cursors of its pages."""

from __future__ import annotations

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from zlib import crc32

from zmqcluster.errors import IndexNotReady, UsageError
from zmqcluster.otp.durable.indexes.catalog import Catalog, Definition
from zmqcluster.otp.durable.indexes.keys import VALUE_BYTES_MAX, EncodedValue, encode_value
from zmqcluster.otp.durable.rows.stored_format import AFTER_ALL_KEYS, AWARE_TAG, NAIVE_TAG
from zmqcluster.stores.index_store import IndexRange

__all__ = ["Query"]

OTHER_TIMES = {
    AWARE_TAG: (NAIVE_TAG, "has a time zone, and saved values have none"),
    NAIVE_TAG: (AWARE_TAG, "needs a time zone"),
}
OTHER_PROGRAM = "the nodes have built it with other attributes, columns, defaults or version than this program has"


class Query:
    """Raises UsageError for values and bounds that do not fit the definition.

    Attributes:
        range: the entries that match.
        equal_values: of the first attributes; None if there are bounds too.
        misfits: ranges that must be empty, each with the text of its UsageError. An annotation does not say whether a
            datetime has a time zone, so only the entries can show that a bound cannot be compared with them.
    """

    def __init__(
        self, kind: str, name: str, definition: Definition, values: Sequence[object], start: object, stop: object
    ) -> None:
        self._kind, self._name, self._definition = kind, name, definition
        self._prefix = b""
        self.misfits: dict[IndexRange, str] = {}
        has_bounds = start is not None or stop is not None
        if len(values) + has_bounds > len(definition["attributes"]):
            names = ", ".join(each for each, _ in definition["attributes"])
            raise UsageError(
                f"the index {name} has the attributes ({names}): give values for the first ones, and start= or stop= "
                f"for the next one. {len(values)} values{' and a bound' if has_bounds else ''} are too many"
            )
        for position, value in enumerate(values):
            self._prefix += self._encoded(position, value)
        first, end = self._bounds(len(values), start, stop) if has_bounds else (b"", AFTER_ALL_KEYS)
        self.equal_values = None if has_bounds else list(values)
        self.range = IndexRange(kind, name, self._prefix + first, self._prefix + end)

    def _encoded(self, position: int, value: object) -> bytes:
        attribute, types = self._definition["attributes"][position]
        try:
            encoded = bytes(value) if type(value) is EncodedValue else encode_value(value, types)
        except ValueError as problem:
            raise UsageError(f"{value!r:.80} does not fit {attribute!r} of the index {self._name}: {problem}") from None
        if encoded[:1] in OTHER_TIMES:
            tag, misfit = OTHER_TIMES[encoded[:1]]
            others = IndexRange(self._kind, self._name, self._prefix + tag, self._prefix + _next_tag(tag))
            self.misfits[others] = f"{value} does not fit {attribute!r} of the index {self._name}: it {misfit}"
        return encoded

    def _bounds(self, position: int, start: object, stop: object) -> tuple[bytes, bytes]:
        """A range has values of one type, so None is in none."""
        first, end = (b"" if each is None else self._encoded(position, each) for each in (start, stop))
        if first and end and first[0] != end[0]:
            raise UsageError(f"start={start!r:.80} and stop={stop!r:.80} cannot be compared with each other")
        if max(len(first), len(end)) > VALUE_BYTES_MAX:
            raise UsageError(f"an index orders values by their first {VALUE_BYTES_MAX} bytes: give a shorter bound")
        return first or end[:1], max(first, end or _next_tag(first))

    def check(self, catalog_text: str | None) -> None:
        """Raise IndexNotReady unless what was read together with this catalog is complete."""
        catalog, name = Catalog.of(catalog_text), self._name
        if not catalog.is_complete(name, self._definition):
            is_other = name in catalog.names_with("complete")
            raise IndexNotReady(self._kind, name, OTHER_PROGRAM if is_other else catalog.describe(name))

    # --- cursors: checksum | length of the key's rest | that rest | name

    def cursor_after(self, key: bytes, name: str) -> str:
        """Return a text for a URL. The bounds may differ on the next page, as when one is the present time."""
        rest = key[len(self._prefix) :]
        body = len(rest).to_bytes(2) + rest + name.encode("utf-8", "surrogatepass")
        return urlsafe_b64encode(self._checksum(body) + body).rstrip(b"=").decode()

    def position_of(self, cursor: object) -> tuple[bytes, str]:
        """Return what ``cursor_after`` was given. Raises UsageError."""
        try:
            decoded = urlsafe_b64decode(cursor + "==") if isinstance(cursor, str) else b""
            checksum, body = decoded[:4], decoded[4:]
            if checksum == self._checksum(body):
                end = 2 + int.from_bytes(body[:2])
                return self._prefix + body[2:end], body[end:].decode("utf-8", "surrogatepass")
        except ValueError:
            pass
        raise UsageError(f"after={cursor!r:.80} is no cursor of the index {self._name} with these values")

    def _checksum(self, body: bytes) -> bytes:
        index = ascii((self._kind, self._name, self._definition["attributes"]))
        return crc32(index.encode() + self._prefix + body).to_bytes(4)


def _next_tag(encoded: bytes) -> bytes:
    return bytes([encoded[0] + 1])
