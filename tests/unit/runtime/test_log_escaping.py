"""Users' text cannot forge a line of the log, control a terminal, or fail to be written."""

import io
import logging
import re
from pathlib import Path

import pytest

import zmqcluster as zc
from zmqcluster.runtime.log_escaping import LOGGERS, escape_logs

TEXT = "a\x1b[2J\u202e\0\udcff\r\nERROR forged"
ESCAPED = r"a\u001b[2J\u202e\u0000\udcff\r\nERROR forged"
log = logging.getLogger("zmqcluster.durable")


class Failing(zc.GenServer):
    @zc.call
    def fail(self) -> None:
        try:
            raise KeyError(1)
        except KeyError as error:
            raise ValueError(TEXT) from error


class Unprintable:
    def __repr__(self) -> str:
        return TEXT


async def fail() -> None:
    raise ValueError(TEXT)


def test_each_logger_of_the_package_is_listed():
    sources = [path.read_text("utf-8") for path in Path(zc.__file__).parent.rglob("*.py")]
    assert {name for text in sources for name in re.findall(r'getLogger\("zmqcluster\.(.+?)"', text)} == {*LOGGERS}


@pytest.mark.parametrize(
    ("template", "arguments", "expected"),
    [
        ("%s has %.1f %% of %d", (TEXT, 0.25, 3), f"{ESCAPED} has 0.2 % of 3"),
        ("%(key)s\n  and %(count)3d", ({"key": TEXT, "count": 7},), f"{ESCAPED}\n  and   7"),
        ("%s", (ValueError(TEXT),), ESCAPED),
        ("%s\x1b", ({"a": 1},), r"{'a': 1}\u001b"),
        ("100 % \x1b", (), r"100 % \u001b"),
    ],
)
def test_arguments_are_escaped(caplog, template, arguments, expected):
    escape_logs()
    log.warning(template, *arguments)
    assert caplog.messages == [expected]


def test_record_without_anything_to_escape_keeps_its_template(caplog):
    escape_logs()
    log.warning("%s failed\n%s", "Zoë", 'Traceback (most recent call last):\n  File "a"\nKeyError: 1\n')
    assert caplog.records[0].msg == "%s failed\n%s" and caplog.records[0].args[0] == "Zoë"


def test_escaped_record_keeps_its_template_and_its_other_arguments(caplog):
    """Error trackers group records by their template, and filters read their arguments."""
    escape_logs()
    fields = {"key": TEXT, "error": Unprintable(), "count": [7]}
    log.warning("%(key)s: %(error)r %(count)s", fields)
    log.warning("%s: %r %s", *fields.values())
    named, positional = caplog.records
    assert (named.msg, positional.msg) == ("%(key)s: %(error)r %(count)s", "%s: %r %s")
    assert named.args["count"] is positional.args[2] is fields["count"] and fields["key"] == TEXT
    assert caplog.messages == [f"{ESCAPED}: {ESCAPED} [7]"] * 2


@pytest.mark.parametrize("of_server", [True, False])
async def test_crash_report_keeps_its_traceback_and_its_fields(node, caplog, of_server):
    if of_server:
        with pytest.raises(zc.ServerExited):
            await (await Failing.start(name=TEXT)).fail()
        assert "\nKeyError: 1\n\nThe above exception was the direct cause" in caplog.text
        assert caplog.records[0].zmqcluster["reason"].text == TEXT
    else:
        zc.spawn_monitor(fail)
        await zc.receive()
    assert caplog.text.replace("\n", "").isprintable() and "\nERROR forged" not in caplog.text
    assert "\nTraceback (most recent call last):\n" in caplog.text and "\nValueError: a\\u001b" in caplog.text


async def test_formatter_that_hides_tracebacks_is_used(node, monkeypatch):
    class Hiding(logging.Formatter):
        def formatException(self, ei):
            return "hidden"

    handler = logging.StreamHandler(io.StringIO())
    handler.setFormatter(Hiding("%(levelname)s"))
    monkeypatch.setattr(logging.getLogger("zmqcluster"), "handlers", [handler])
    zc.spawn_monitor(fail)
    await zc.receive()
    assert handler.stream.getvalue() == "ERROR\nhidden\n"
