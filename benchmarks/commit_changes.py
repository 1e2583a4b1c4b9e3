"""Baseline changes: the same callers as in a row of transfers, each with a worker that changes only its own state."""

from __future__ import annotations

import zmqcluster as zc
from benchmarks.commit_ours import changes, on_each_store
from benchmarks.contender import serve

if __name__ == "__main__":
    names = ("commit.transfers_2", "commit.transfers_1000")
    serve(on_each_store(dict.fromkeys(names, lambda store: zc.run(changes, store=store))))
