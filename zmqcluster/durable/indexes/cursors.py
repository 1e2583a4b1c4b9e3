"""Cursors of an index: the position after a hit, as an encrypted text for a URL.

    position   length of the key's rest (2 bytes) | that rest, without the values of the query | name of the worker
    cursor     Base64 of: checksum (4) | IV (16) | the position, padded and encrypted

A cursor must contain the whole position, because its hit may change or vanish before the next page is read. That
position is often personal, such as an email address, so it is encrypted with SIV (Rogaway and Shrimpton, 2006). The IV
is HMAC-SHA-256 of the query and the position, and the cipher is HMAC-SHA-256 in counter mode.

The *secret* comes from the store's identity, which is random and which all programs of the store can read. A node
without a store gets the secret from a host, as a further field of the catalog.

A *plain* cursor, as release 0.10 writes it, has the position itself after another checksum. Both checksums need no
secret, so ``find`` refuses the cursor of another query before it reads anything.
"""

import hmac
import json
from base64 import urlsafe_b64decode, urlsafe_b64encode
from zlib import crc32

from zmqcluster.durable.indexes.catalog import Catalog
from zmqcluster.errors import UsageError
from zmqcluster.native.brief_text import outline

Position = tuple[bytes, str]  # the key and the name of a hit

IV_BYTES = 16
BLOCK_BYTES = 32  # of SHA-256. The padding to whole blocks also hides the exact length of a name
PLAIN, ENCRYPTED = 0, 1  # the initial value of the checksum
SECRET_FIELD = "cursor_secret"


def secret_of(store_identity: str) -> bytes:
    return _prf(store_identity.encode(), b"zmqcluster/cursors/1")


def with_secret(catalog: str | None, secret: bytes) -> str | None:
    """Return the text of a catalog as a host sends it. One that lists nothing, or is damaged, answers no query."""
    if catalog is None or not Catalog.of(catalog).indexes:
        return None
    return json.dumps(json.loads(catalog) | {SECRET_FIELD: secret.hex()})


def secret_in(catalog: str | None) -> bytes | None:
    """Return what ``with_secret`` has added; None if the host runs release 0.10."""
    return bytes.fromhex(json.loads(catalog or "{}").get(SECRET_FIELD, "")) or None


class Cursors:
    """The cursors of one query. They fit any bounds, which may differ on the next page: one may be the time.

    Args:
        index: the kind, the name and the attributes of the index.
        prefix: the encoded values of the query.
    """

    def __init__(self, index: tuple[str, str, object], prefix: bytes) -> None:
        self._name = index[1]
        self._prefix = prefix
        self._query = ascii(index).encode() + prefix

    def after(self, position: Position, secret: bytes | None) -> str:
        """Return the cursor of a position. Without a secret it is plain."""
        key, name = position
        rest = key[len(self._prefix) :]
        body = len(rest).to_bytes(2) + rest + name.encode("utf-8", "surrogatepass")
        if secret is not None:
            body = _encrypt(secret, self._query, body)
        checksum = self._checksum(body, PLAIN if secret is None else ENCRYPTED)
        return urlsafe_b64encode(checksum + body).rstrip(b"=").decode()

    def is_plain(self, cursor: object) -> bool:
        """Raises UsageError if it is no cursor of this query."""
        return self._parse(cursor)[0] == PLAIN

    def position_of(self, cursor: object, secret: bytes | None) -> Position:
        """Return what ``after`` was given. Raises UsageError."""
        form, body = self._parse(cursor)
        try:
            if form == ENCRYPTED:
                body = _decrypt(secret, self._query, body)
            end = 2 + int.from_bytes(body[:2])
            return self._prefix + body[2:end], body[end:].decode("utf-8", "surrogatepass")
        except ValueError:
            raise self.error_for(cursor) from None

    def error_for(self, cursor: object) -> UsageError:
        return UsageError(f"after ({outline(cursor)}) is no cursor of the index {self._name} with these values")

    def _parse(self, cursor: object) -> tuple[int, bytes]:
        try:
            decoded = urlsafe_b64decode(cursor + "==") if isinstance(cursor, str) else b""
        except ValueError:
            decoded = b""
        for form in (ENCRYPTED, PLAIN):
            if decoded[:4] == self._checksum(decoded[4:], form):
                return form, decoded[4:]
        raise self.error_for(cursor)

    def _checksum(self, body: bytes, form: int) -> bytes:
        return crc32(self._query + body, form).to_bytes(4)


# --- SIV


def _encrypt(secret: bytes, header: bytes, plain: bytes) -> bytes:
    padded = plain + b"\x80" + bytes(-(len(plain) + 1) % BLOCK_BYTES)  # Source: ISO/IEC 7816-4
    iv = _iv(secret, header, padded)
    return iv + _counter_mode(secret, iv, padded)


def _decrypt(secret: bytes | None, header: bytes, encrypted: bytes) -> bytes:
    """Raises ValueError unless ``_encrypt`` has returned these bytes for this secret and header."""
    if secret is not None:
        iv = encrypted[:IV_BYTES]
        padded = _counter_mode(secret, iv, encrypted[IV_BYTES:])
        if hmac.compare_digest(iv, _iv(secret, header, padded)):
            return padded.rpartition(b"\x80")[0]
    raise ValueError


def _iv(secret: bytes, header: bytes, padded: bytes) -> bytes:
    return _prf(_prf(secret, b"authentication"), len(header).to_bytes(8) + header + padded)[:IV_BYTES]


def _counter_mode(secret: bytes, iv: bytes, content: bytes) -> bytes:
    key = _prf(secret, b"encryption")
    stream = b"".join(_prf(key, iv + number.to_bytes(4)) for number in range(len(content) // BLOCK_BYTES + 1))
    return bytes(one ^ other for one, other in zip(content, stream, strict=False))


def _prf(key: bytes, content: bytes) -> bytes:
    return hmac.digest(key, content, "sha256")
