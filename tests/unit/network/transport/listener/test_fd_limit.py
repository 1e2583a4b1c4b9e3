"""File descriptor limit: it is raised, and free descriptors are counted by the lowest free number."""

import os
import resource
from collections.abc import Iterator

import pytest

from zmqcluster.network.transport import fd_limit
from zmqcluster.network.transport.fd_limit import (
    raise_fd_limit,
    release_fd_limit,
    restore_fd_limit,
    spare_fds,
)
from zmqcluster.support.system.descriptors import OPEN_MAX


@pytest.fixture(autouse=True)
def limits(monkeypatch: pytest.MonkeyPatch) -> Iterator[tuple[int, int]]:
    monkeypatch.setattr(fd_limit, "_limits", [])
    before = resource.getrlimit(resource.RLIMIT_NOFILE)
    yield before
    resource.setrlimit(resource.RLIMIT_NOFILE, before)


@pytest.fixture
def raised(limits: tuple[int, int]) -> tuple[int, int]:
    """The limits while a node runs. macOS has an infinite hard limit, which the soft one cannot reach."""
    _, hard = limits
    return OPEN_MAX if hard == resource.RLIM_INFINITY else hard, hard


def test_less_than_an_eighth_is_not_free(limits: tuple[int, int]) -> None:
    assert spare_fds() > 0
    opened = os.dup(0)  # the lowest free number: all below it are in use
    resource.setrlimit(resource.RLIMIT_NOFILE, (opened + 1, limits[1]))
    assert spare_fds() == 0
    resource.setrlimit(resource.RLIMIT_NOFILE, (8 * (opened + 1), limits[1]))
    assert spare_fds() == opened + 1
    os.close(opened)


def test_soft_limit_is_raised_to_the_hard_limit(raised: tuple[int, int]) -> None:
    resource.setrlimit(resource.RLIMIT_NOFILE, (raised[0] // 2, raised[1]))
    raise_fd_limit()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == raised


def test_restored_limit_is_that_before_the_first_raise(raised: tuple[int, int]) -> None:
    own = raised[0] // 2, raised[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, own)
    raise_fd_limit()
    raise_fd_limit()  # of a second node
    restore_fd_limit()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == own


def test_last_node_restores_the_limit_unless_the_program_has_set_one(raised: tuple[int, int]) -> None:
    own = raised[0] // 2, raised[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, own)
    raise_fd_limit()
    raise_fd_limit()
    release_fd_limit()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == raised
    release_fd_limit()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == own
    raise_fd_limit()
    later = raised[0] - 1, raised[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, later)
    release_fd_limit()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == later


def test_limit_is_not_restored_when_the_inherited_descriptors_would_fill_it(raised: tuple[int, int]) -> None:
    lowest = os.dup(0)
    os.close(lowest)
    resource.setrlimit(resource.RLIMIT_NOFILE, (lowest + 2, raised[1]))
    raise_fd_limit()
    restore_fd_limit()
    assert resource.getrlimit(resource.RLIMIT_NOFILE) == raised


def test_infinite_hard_limit_then_the_soft_one_is_that_of_macos(monkeypatch: pytest.MonkeyPatch) -> None:
    limit = [(256, resource.RLIM_INFINITY)]

    def set_limit(_: int, wanted: tuple[int, int]) -> None:
        """As macOS, which refuses an infinite soft limit."""
        if not 0 <= wanted[0] <= OPEN_MAX:
            raise ValueError("Invalid argument")
        limit[0] = wanted

    monkeypatch.setattr(resource, "getrlimit", lambda _: limit[0])
    monkeypatch.setattr(resource, "setrlimit", set_limit)
    raise_fd_limit()
    assert limit == [(OPEN_MAX, resource.RLIM_INFINITY)]
    monkeypatch.undo()
