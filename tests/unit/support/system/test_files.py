"""A flush reaches the disk on macOS too."""

import errno
import fcntl
import os

import pytest

from zmqcluster.support.system.files import flush_to_disk


@pytest.mark.parametrize(("is_supported", "expected"), [(True, ["full"]), (False, ["plain"])])
def test_full_flush_is_preferred(is_supported: bool, expected: list[str], monkeypatch: pytest.MonkeyPatch) -> None:
    flushes: list[str] = []

    def control(fd: int, command: int) -> None:
        assert (fd, command) == (7, 51)
        if not is_supported:
            raise OSError(errno.ENOTSUP, "Operation not supported")
        flushes.append("full")

    with monkeypatch.context() as patch:
        patch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
        patch.setattr(fcntl, "fcntl", control)
        patch.setattr(os, "fsync", lambda fd: flushes.append("plain"))
        flush_to_disk(7)
    assert flushes == expected
