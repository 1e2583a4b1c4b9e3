"""Logging filter against log injection: the arguments of our records are escaped, whichever handlers a program has.

Rule: only the format string may begin a line. An argument that it places at the start of a line, such as a traceback,
keeps its line breaks, but further lines of an error's text are indented. A record without anything to escape is left as
it is, and so are the fields of each record.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Mapping

from zmqcluster.shown_text import printable, printable_lines

__all__ = ["LOGGERS", "escape_logs"]

# A filter sees only the records of its own logger, not those of the loggers below it.
LOGGERS = (
    *("application", "cluster", "dashboard", "discovery", "durable", "gen_server", "messages", "node", "overload"),
    *("process", "supervisor", "sys", "telemetry", "trace", "transport"),
)
PLACEHOLDER = re.compile(r"(\n?)(%(?:\(\w+\))?[-#+ \d.]*[a-zA-Z%])")
# The lines of a traceback that are not indented: its headings, and the first line of an error, which follows a frame.
HEADING = re.compile(r"Traceback \(most recent call last\):|(During handling of t|T)he above exception[a-z, ]+:|")
ERROR = re.compile(r"[\w.<>]+(: .*)?")
FORMATTER = logging.Formatter()


def escape_logs() -> None:
    """Add the filter to the loggers of the package, unless they have it."""
    for name in LOGGERS:
        logging.getLogger(f"zmqcluster.{name}").addFilter(_escape)


def _escape(record: logging.LogRecord) -> bool:
    try:
        text = record.getMessage()
        if not text.isprintable() and (escaped := _escaped_message(record)) != text:
            record.msg, record.args = escaped, ()
    except Exception:  # the ``__str__`` of an argument raises: the handler meets that too, and reports it
        return True
    if record.exc_info:
        trace = FORMATTER.formatException(record.exc_info)
        if (escaped := _escaped_block(trace)) != trace:
            record.exc_text = escaped  # which a formatter uses instead
    return True


def _escaped_block(text: str) -> str:
    lines, follows_frame = [], True
    for line in printable_lines(text).split("\n"):
        is_indented = line.startswith(" ")
        is_expected = is_indented or HEADING.fullmatch(line) or (follows_frame and ERROR.fullmatch(line))
        lines.append(line if is_expected else f"  {line}")
        follows_frame = is_indented
    return "\n".join(lines)


def _escaped_message(record: logging.LogRecord) -> str:
    if not record.args:
        return printable_lines(str(record.msg))
    positional = iter([record.args] if isinstance(record.args, Mapping) else record.args)

    def filled(found: re.Match[str]) -> str:
        line_break, placeholder = found.groups()
        text = placeholder % (() if placeholder == "%%" else record.args if "(" in placeholder else (next(positional),))
        return line_break + _escaped_block(text) if line_break else printable(text)

    return printable_lines(PLACEHOLDER.sub(filled, str(record.msg)))
