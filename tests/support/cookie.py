"""The cookie of this run of the tests.

Two runs side by side give their nodes the same names, and a node chooses its port by its name. With the same cookie a
node of one run could take the place of a dead one of the other.
"""

from __future__ import annotations

import os
import secrets
from pathlib import Path

COOKIE = os.environ.setdefault("ZMQCLUSTER_TESTS_COOKIE", secrets.token_hex(16))  # child processes inherit it


def give_cookie(home: Path) -> None:
    """Write the cookie file of the programs with this HOME. Those with different run directories need it to meet."""
    path = home / ".zmqcluster.cookie"
    path.touch(mode=0o600)
    path.write_text(COOKIE)
