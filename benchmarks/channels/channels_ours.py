"""Our channel layer, with its defaults."""

import os
import tempfile

from benchmarks.channels.workers import serve_loads

if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as folder:
        os.environ["ZMQCLUSTER_RUN_DIR"] = folder
        serve_loads("zmqcluster.adapters.channels:ChannelLayer", {"scope": "benchmark"}, [])
