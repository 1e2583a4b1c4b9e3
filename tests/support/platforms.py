"""Marks that skip a test where the system lacks what it needs. Linux has all of it, and macOS has not.

Each mark asks for the thing itself, so it also holds on a Linux from which that thing was taken away.
"""

from __future__ import annotations

import resource
import socket
from pathlib import Path

import pytest


def _can_bind(address: str) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind((address, 0))
        except OSError:
            return False
    return True


needs_proc = pytest.mark.skipif(not Path("/proc/self/statm").exists(), reason="this system has no /proc")
needs_loopback_network = pytest.mark.skipif(
    not _can_bind("127.0.1.2"), reason="this system lacks the addresses of 127.0.0.0/8 beyond 127.0.0.1"
)


def needs_descriptors(count: int) -> pytest.MarkDecorator:
    """Skip a test that raises its limit of open files to ``count``, if the hard limit forbids that."""
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    is_too_low = hard != resource.RLIM_INFINITY and hard < count
    return pytest.mark.skipif(is_too_low, reason=f"the hard limit of open files is too low: it takes {count}")
