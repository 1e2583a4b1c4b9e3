"""Logging filter against log injection: the arguments of our records are escaped, whichever handlers a program has.

Rule: only the format string may begin a line. An argument that it places at the start of a line, such as a traceback,
keeps its line breaks, but further lines of an error's text are indented. A record keeps its format string, by which
error trackers group it, its fields, and each argument that has nothing to escape.
"""

import logging
import re
from collections.abc import Mapping

from zmqcluster.support.shown_text import printable, printable_lines

# A filter sees only the records of its own logger, not those of the loggers below it.
LOGGERS = (
    *("application", "bus", "cluster", "dashboard", "discovery", "durable", "gen_server", "messages", "node"),
    *("overload", "process", "supervisor", "sys", "telemetry", "trace", "transport"),
)
PLACEHOLDER = re.compile(r"(\n?)(%(?:\((\w+)\))?[-#+ \d.]*[a-zA-Z%])")
# The lines of a traceback that are not indented: its headings, and the first line of an error, which follows a frame.
HEADING = re.compile(r"Traceback \(most recent call last\):|(During handling of t|T)he above exception[a-z, ]+:|")
ERROR = re.compile(r"[\w.<>]+(: .*)?")
FORMATTER = logging.Formatter()


class Escaped(str):
    """The text that replaces an argument, for ``%s`` and for ``%r``."""

    __slots__ = ()
    __repr__ = str.__str__


def escape_logs() -> None:
    """Add the filter to the loggers of the package, unless they have it."""
    for name in LOGGERS:
        logging.getLogger(f"zmqcluster.{name}").addFilter(_escape)


def _escape(record: logging.LogRecord) -> bool:
    try:
        if not record.getMessage().isprintable():
            _escape_message(record)
    except Exception:  # the ``__str__`` of an argument raises: the handler meets that too, and reports it
        return True
    if record.exc_info and not _formats_tracebacks(logging.getLogger(record.name)):
        trace = FORMATTER.formatException(record.exc_info)
        if (escaped := _escaped_block(trace)) != trace:
            record.exc_text = escaped  # which a formatter uses instead
    return True


def _formats_tracebacks(logger: logging.Logger) -> bool:
    """Whether a handler has its own ``formatException``, which may hide secrets: ``exc_text`` would bypass it."""
    formatters = [type(handler.formatter or FORMATTER) for handler in logger.handlers]
    if any(getattr(each, "formatException", None) is not logging.Formatter.formatException for each in formatters):
        return True
    return logger.propagate and logger.parent is not None and _formats_tracebacks(logger.parent)


def _escaped_block(text: str) -> str:
    lines, follows_frame = [], True
    for line in printable_lines(text).split("\n"):
        is_indented = line.startswith(" ")
        is_expected = is_indented or HEADING.fullmatch(line) or (follows_frame and ERROR.fullmatch(line))
        lines.append(line if is_expected else f"  {line}")
        follows_frame = is_indented
    return "\n".join(lines)


def _escape_message(record: logging.LogRecord) -> None:
    record.msg = printable_lines(str(record.msg))
    if not record.args:
        return
    places = [found for found in PLACEHOLDER.findall(record.msg) if found[1] != "%%"]
    given = record.args
    if isinstance(given, Mapping) and any(name for _, _, name in places):
        escaped = {name: _escaped(given[name], before, each % given) for before, each, name in places}
        record.args = {**given, **escaped}
    else:
        pairs = zip([given] if isinstance(given, Mapping) else given, places, strict=True)
        record.args = tuple(_escaped(value, before, each % (value,)) for value, (before, each, _) in pairs)


def _escaped(argument: object, line_break: str, text: str) -> object:
    """Return the replacement of an argument that is formatted as ``text``; the argument itself if it needs none."""
    escaped = _escaped_block(text) if line_break else printable(text)
    return argument if escaped == text else Escaped(escaped)
