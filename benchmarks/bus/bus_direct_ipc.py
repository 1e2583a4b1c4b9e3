"""Baseline direct_ipc: the programs of bus_ours.py, each with the setting ``direct_ipc``."""

from __future__ import annotations

import os

from benchmarks.bus.bus_ours import LIBRARY

if __name__ == "__main__":
    os.environ["ZMQCLUSTER_DIRECT_IPC"] = "true"
    LIBRARY.serve()
