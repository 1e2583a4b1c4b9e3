"""The last release reads the exceptions of steps that this release has stored, and the reverse."""

from __future__ import annotations

import subprocess
import threading

from tests.support.releases import OLD, needs_release
from zmqcluster.durable.jobs.saved_errors import decode_error, encode_error

ECHO = """
import sys
from zmqcluster.durable.jobs.saved_errors import decode_error, encode_error
error = decode_error(sys.stdin.buffer.read()).exceptions[0]
again = type(error)(error.errno, error.strerror)
again.code = error.code
sys.stdout.buffer.write(encode_error(again))
"""


@needs_release
def test_saved_exception_survives_a_rollback_and_an_upgrade(tmp_path):
    error = FileNotFoundError(2, "gone", tmp_path)
    error.code, error.client, error.__cause__ = 7, threading.Lock(), KeyError()
    stored = encode_error(ExceptionGroup("group", [error]))
    copy = decode_error(subprocess.check_output([OLD, "-I", "-c", ECHO], input=stored, cwd=tmp_path))
    assert (type(copy), copy.errno, copy.code) == (FileNotFoundError, 2, 7)
