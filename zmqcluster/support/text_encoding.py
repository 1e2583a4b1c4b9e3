"""Text encoding of a file that people have saved."""

from __future__ import annotations

from codecs import BOM_UTF16_BE, BOM_UTF16_LE

__all__ = ["encoding_of"]


def encoding_of(content: bytes) -> str:
    """Return UTF-16 if ``content`` begins with its byte order mark, else UTF-8, which may have one too."""
    return "utf-16" if content.startswith((BOM_UTF16_LE, BOM_UTF16_BE)) else "utf-8-sig"
