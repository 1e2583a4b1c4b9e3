"""The bytes of a program become whole lines, which cannot move the cursor."""

import pytest

from zmqcluster.tools.launcher.output import LINE_LENGTH_MAX, LineSplitter


@pytest.mark.parametrize(
    ("data", "lines"),
    [
        ("é\n\n\tb".encode(), ["é", "", "\tb"]),
        (b"a\r\n\r\nb\r\n", ["a", "", "b"]),
        (b"\r10%\r20%\n", ["10%", "20%"]),
        (b"a\xffb\n", ["a\\xffb"]),
        ("a\u202eb\u2028c\td\n".encode(), ["a\\u202eb\\u2028c\td"]),
        (b"\x1b[2J\x1b[31mred\x08\n", ["\\u001b[2J\x1b[31mred\\b"]),
    ],
)
@pytest.mark.parametrize("size", [1, 2, 100])
def test_lines_do_not_depend_on_the_size_of_the_reads(data, lines, size):
    splitter = LineSplitter()
    found = [line for start in range(0, len(data), size) for line in splitter.feed(data[start : start + size])]
    assert found + splitter.flush() == lines


def test_end_of_a_flushed_line_adds_no_empty_line():
    splitter = LineSplitter()
    assert splitter.feed(b"loading") + splitter.flush() + splitter.feed(b"\ndone\n") == ["loading", "done"]


def test_endless_line_is_returned_in_bounded_parts():
    splitter = LineSplitter()
    parts = [line for _ in range(64) for line in splitter.feed(b"x" * 4096)]
    assert parts == ["x" * LINE_LENGTH_MAX] * 4 and splitter.unfinished == ""
