"""A deploy adds an enum member: a node without it misses only the entries that have it in their key or value."""

from __future__ import annotations

import os
import secrets
import subprocess
import tempfile
from pathlib import Path

import pytest

from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

PROGRAM = Path(__file__).parents[2] / "support" / "nodes" / "new_member_program.py"


@pytest.mark.parametrize("writer", [NEW, pytest.param(OLD, marks=needs_release)], ids=["this", "released"])
def test_a_node_without_the_member_follows_all_other_entries(writer: str) -> None:
    with tempfile.TemporaryDirectory() as folder:
        settings = {"ZMQCLUSTER_RUN_DIR": folder, "ZMQCLUSTER_COOKIE": secrets.token_hex(16)}
        command = [NEW, "-P", str(PROGRAM), writer]
        result = subprocess.run(command, env=os.environ | settings, capture_output=True, text=True, timeout=120)
    assert result.stdout == "done\n", result.stderr
    assert "Traceback" not in result.stderr
    for scope in ("online", "groups", "names", "strong"):
        assert f":{scope}: left out an entry of writer@127.0.0.1" in result.stderr
