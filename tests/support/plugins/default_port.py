"""Plugin that occupies the default port, so that a test which needs it always fails, not only beside another one.

If a node cannot listen at 127.0.0.1:7100, give it a ``free_name()`` or the topology ``Local``.
"""

from __future__ import annotations

import errno
import socket

import pytest

from zmqcluster.support.constants import DEFAULT_PORT

OCCUPANT = pytest.StashKey[socket.socket]()


def occupy(port: int) -> socket.socket | None:
    """Bind ``port`` without listening; return None if another program has it.

    SO_REUSEPORT lets all workers and runs of pytest share the port. A node binds without that option, and is refused.
    """
    occupant = socket.socket()
    occupant.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    try:
        occupant.bind(("127.0.0.1", port))
    except OSError as error:
        occupant.close()
        if error.errno != errno.EADDRINUSE:
            raise
        return None
    return occupant


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    """Try before each test, because a developer's node that has the port may end during the run."""
    if OCCUPANT not in item.config.stash and (occupant := occupy(DEFAULT_PORT)):
        item.config.stash[OCCUPANT] = occupant
        item.config.add_cleanup(occupant.close)
