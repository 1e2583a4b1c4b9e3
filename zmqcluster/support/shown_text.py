"""Escaping of users' text, such as keys and the messages of errors, for terminals and logs.

Rule: such text is only ever read. It cannot move the cursor, begin a line, reverse the text around it, or fail to be
encoded. Escaping twice changes nothing more, and JSON that is escaped has the same value.
"""

import json


def printable(text: str) -> str:
    """Return ``text`` as one line, with the escapes of JSON for all characters that are not printable."""
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else json.dumps(each)[1:-1] for each in text)


def encodable(text: str) -> str:
    """Return ``text`` for a report to another node: exact, but with escapes for lone surrogates, which UTF-8 lacks."""
    return text if text.isascii() else text.encode(errors="backslashreplace").decode()


def printable_lines(text: str) -> str:
    """As ``printable``, for a text that has lines of its own, such as a traceback."""
    return "\n".join(map(printable, text.split("\n")))
