"""zmqcluster: each message enters the bus through ``--in``, and leaves it through ``--out``."""

from __future__ import annotations

from benchmarks.gateway.load import serve_with

if __name__ == "__main__":
    serve_with(lambda inlet, outlet: ["-m", "zmqcluster", "gateway", "bench", "--in", inlet, ">", "--out", outlet, ">"])
