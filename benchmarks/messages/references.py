"""Baselines casts, plain_topic, pid and bytes: zmqcluster's simplest way to do the work of each row."""

from __future__ import annotations

from functools import partial

from benchmarks.messages.codec import answer_for_bytes
from benchmarks.messages.loads import serve_rows
from benchmarks.messages.ours import PAYLOAD, broadcasts, calls_to_pid, casts, megabytes_per_s, row

if __name__ == "__main__":
    serve_rows(
        {
            "pubsub.broadcast": row(casts, "servers"),
            "pubsub.pattern": row(broadcasts, "topic"),
            "genserver.pick": row(calls_to_pid, "servers"),
            "genserver.array_4m": row(partial(megabytes_per_s, PAYLOAD), "servers"),
            "codec.array_us": answer_for_bytes,
        }
    )
