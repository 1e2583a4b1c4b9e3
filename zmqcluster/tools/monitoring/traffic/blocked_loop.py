"""Explains why a program of this host runs and does not answer, from the ``BlockFile`` of its watchdog."""

import json
import time
from contextlib import suppress

from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.network.transport.run_directory import BLOCKED_SUFFIX, RunDirectories, socket_path
from zmqcluster.runtime.introspection import line_among
from zmqcluster.support.shown_text import encodable
from zmqcluster.tools.monitoring.text_table import duration

UNKNOWN = "its event loop is blocked, or it is suspended: see its log"


def explain_silence(node: str, *, without_file: str | None = UNKNOWN) -> str | None:
    """Return the reason for a finding. None: ``node`` is not known to run on this host."""
    run_dirs = RunDirectories()
    pids = [entry.pid for entry in list_entries(run_dirs) if entry.is_alive and entry.name == node]
    if not pids:
        return None
    for run_dir in run_dirs.paths:
        with suppress(OSError, ValueError):  # there is no file, or it is just being written
            block = json.loads(socket_path(run_dir, node, BLOCKED_SUFFIX).read_bytes())
            line = line_among(reversed(block["calls"]))
            if block["pid"] in pids and line is not None:
                age_s = time.monotonic() - block["since_s"]
                return f"its event loop has been blocked for {duration(age_s)}, and is at {encodable(line)}"
    return without_file
