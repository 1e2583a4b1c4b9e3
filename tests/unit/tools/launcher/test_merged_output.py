"""The thread that prints the programs' lines, with real pipes."""

import os
import sys

from zmqcluster.tools.launcher import output


def test_line_is_not_split_while_its_rest_waits_in_the_pipe(monkeypatch):
    """Behind a slow terminal, the time for an unfinished line is over after each turn."""
    monkeypatch.setattr(output, "UNFINISHED_S", -1)
    line = "x" * 3 * output.TURN_BYTES
    reader, writer = os.pipe()
    with open(reader, encoding="utf-8") as screen, open(writer, "w", encoding="utf-8") as stdout:
        monkeypatch.setattr(sys, "stdout", stdout)
        merged = output.MergedOutput(["a.1"])
        os.write(merged.descriptor_of("a.1"), f"{line}\n".encode())
        merged.start(on_error=lambda: None)
        first = screen.readline()
        merged.finish(None)
    assert first == f"a.1 | {line}\n"
