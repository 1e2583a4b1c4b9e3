"""The *JSON mark*: it says that a payload comes from the gateway's JSON, which has Base64 in place of bytes.

The text "STOP" is also Base64, so only its origin tells what it means for a class that reads texts as UTF-8.

    81 ...                a map with one entry, as the codec writes it
    df 00 00 00 01 ...    the same with the mark: its length has 32 bits, although it needs fewer

Both are the same value in MessagePack, so no release needs to know the mark. If the length of a map or a list does
need 32 bits, its first part has the mark. A text of that length always counts as marked.
"""

from __future__ import annotations

from zmqcluster.native.long_payload import Payload

__all__ = ["has_json_mark", "with_json_mark"]

STR_32 = 0xDB
ARRAY_32 = 0xDD
MAP_32 = 0xDF
HEADER_32_BYTES = 5
# By the first byte of a shorter header: its 32-bit form, and how many bytes of length follow.
SIZED_HEADERS = {0xD9: (STR_32, 1), 0xDA: (STR_32, 2), 0xDC: (ARRAY_32, 2), 0xDE: (MAP_32, 2)}
# The same for a header of one byte: its 32-bit form, and the length itself.
FIXED_HEADERS = {
    first + length: (form, length)
    for form, first, count in ((MAP_32, 0x80, 16), (ARRAY_32, 0x90, 16), (STR_32, 0xA0, 32))
    for length in range(count)
}


def with_json_mark(payload: bytes) -> bytes:
    """Return the encoding of the same value, with the mark. A number, a bool or None cannot have one."""
    start = _offset_of_mark(payload)
    first = payload[start]
    end = start + 1
    if first in FIXED_HEADERS:
        form, length = FIXED_HEADERS[first]
    elif first in SIZED_HEADERS:
        form, length_bytes = SIZED_HEADERS[first]
        end += length_bytes
        length = int.from_bytes(payload[start + 1 : end])
    else:
        return payload
    return b"%b%c%b%b" % (payload[:start], form, length.to_bytes(4), payload[end:])


def has_json_mark(payload: Payload) -> bool:
    """Raises IndexError for a truncated payload."""
    content = memoryview(payload)
    return content[_offset_of_mark(content)] in (STR_32, ARRAY_32, MAP_32)


def _offset_of_mark(content: bytes | memoryview) -> int:
    offset = 0
    while content[offset] in (ARRAY_32, MAP_32) and any(content[offset + 1 : offset + 3]):
        offset += HEADER_32_BYTES
    return offset
