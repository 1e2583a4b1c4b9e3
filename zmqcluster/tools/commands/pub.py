"""``pub``: publish one value, or replay what ``tap`` has recorded.

    $ python -m zmqcluster pub market ticks.gold '{"price": 2650}'
    $ python -m zmqcluster pub market --pace < monday.jsonl

A file is checked completely before its first message is published. A pipe is published as it arrives.
"""

import argparse
import sys
import time
from collections.abc import Iterable, Iterator
from typing import TextIO

from zmqcluster.bus.checks import checked_topic
from zmqcluster.errors import ConfigError, FrameTooLarge, UsageError
from zmqcluster.native.notes import Undecoded
from zmqcluster.tools.commands.arguments import typed_value
from zmqcluster.tools.commands.command import Command, Options, print_remark, utf_8_text
from zmqcluster.tools.commands.command_bus import CommandBus, add_bus_options
from zmqcluster.tools.commands.tap_lines import RecordedLine, read_lines

SLEEP_S_MAX = 3600.0  # ``time.sleep`` refuses centuries
CHECKED_TOPICS_MAX = 20  # of a recording
INEXACT = "without tap --exact, objects are replayed as dicts, and values such as dates and decimals as text"


def _configure(options: argparse.ArgumentParser) -> None:
    options.add_argument("scope", type=utf_8_text, help="the scope of the Bus or PubSub")
    options.usage = "%(prog)s [options] scope TOPIC VALUE\n       %(prog)s [options] scope < RECORDING"
    options.add_argument(
        "words", nargs="*", type=utf_8_text, metavar="TOPIC VALUE", help="VALUE is JSON, a literal of Python, or text"
    )
    options.add_argument("--pace", action="store_true", help="replay a recording at its original pace")
    add_bus_options(options)


def _perform(options: Options) -> None:
    if options.words:
        _publish_value(options)
        return
    if options.text or sys.stdin is None or sys.stdin.isatty():
        raise ConfigError("give a topic and a value, or a recording of tap: pub SCOPE < FILE")
    try:
        # Invalid UTF-8 passes as surrogates, so that its line can be named.
        with open(sys.stdin.fileno(), encoding="utf-8-sig", errors="surrogateescape", closefd=False) as source:
            _replay(source, options)
    except OSError as error:
        if error.errno is None:  # an error of the bus, such as a timeout
            raise
        raise UsageError(f"the input cannot be read: {error.strerror}") from None


def _publish_value(options: Options) -> None:
    if len(options.words) == 1:
        raise ConfigError("a value must follow the topic. To replay a recording, write pub SCOPE < FILE")
    if len(options.words) > 2:
        raise ConfigError("one value follows the topic: put it in quotes if it has spaces or braces")
    if options.pace:
        raise ConfigError("--pace is for a recording: pub SCOPE --pace < FILE")
    topic = checked_topic(options.words[0])
    value = typed_value(options.words[1], is_text=options.text)
    with CommandBus(options) as bus:
        bus.check_scope()
        bus.wait_for_taps()
        _remark_if_unheard(bus, topic)
        bus.publish(topic, value)


def _remark_if_unheard(bus: CommandBus, topic: str) -> None:
    if not bus.is_wanted(topic):
        print_remark(f"zmqcluster: nobody subscribes to {topic!r}")


def _replay(file: TextIO, options: Options) -> None:
    if file.seekable():
        _check_file(file, needs_time=options.pace)
    lines = _with_remarks(read_lines(file, needs_time=options.pace))
    with CommandBus(options) as bus:
        bus.check_scope()
        bus.wait_for_taps()
        _publish_lines(bus, _paced(lines))


def _check_file(file: TextIO, *, needs_time: bool) -> None:
    start = file.tell()
    try:
        for _ in read_lines(file, needs_time=needs_time):
            pass
    except ConfigError as error:
        raise ConfigError(f"{error}. Nothing was published") from None
    file.seek(start)


def _with_remarks(lines: Iterable[RecordedLine]) -> Iterator[RecordedLine]:
    """Yield the lines that have a message, and say where the replay differs from the original."""
    was_exact = True
    for line in lines:
        if line.payload is None:
            print_remark(f"zmqcluster: line {line.number}: the tap may have lost broadcasts here")
            continue
        if line.is_inexact and was_exact:
            print_remark(f"zmqcluster: {INEXACT}")
            was_exact = False
        yield line


def _paced(lines: Iterable[RecordedLine]) -> Iterator[RecordedLine]:
    """Yield each line when it is due. Delays do not add up, and a time that goes backwards is no pause."""
    previous = None
    due_s = 0.0
    for line in lines:
        if previous is None:
            due_s = time.monotonic()
        else:
            due_s += max(0.0, line.time_s - previous.time_s)
        previous = line
        _sleep_until(due_s)
        yield line


def _sleep_until(due_s: float) -> None:
    while True:
        left_s = due_s - time.monotonic()
        if left_s <= 0:
            return
        time.sleep(min(left_s, SLEEP_S_MAX))


def _publish_lines(bus: CommandBus, lines: Iterable[RecordedLine]) -> None:
    count = 0
    checked: set[str] = set()
    try:
        for line in lines:
            assert line.payload is not None
            if line.topic not in checked and len(checked) < CHECKED_TOPICS_MAX:
                checked.add(line.topic)
                _remark_if_unheard(bus, line.topic)
            try:
                bus.publish(line.topic, Undecoded(line.payload), headers=line.headers)
            except FrameTooLarge as error:
                raise ConfigError(f"line {line.number}: {error}") from None
            count += 1
    finally:
        print_remark(f"zmqcluster: published messages: {count:,}")


PUB = Command("publish a value, or replay a recording of tap", _configure, _perform)
