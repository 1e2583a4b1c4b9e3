"""Baseline redis: the pubsub layer of channels_redis, over a Unix socket."""

import tempfile

from benchmarks.channels.workers import serve_loads
from benchmarks.harness.peer import free_ports
from benchmarks.messages.loads import running_broker
from benchmarks.messages.with_redis import SERVER

if __name__ == "__main__":
    port = free_ports(1)[0]
    with tempfile.TemporaryDirectory() as folder:
        path = f"{folder}/redis.socket"
        with running_broker([*SERVER, "--port", str(port), "--unixsocket", path], port) as server:
            serve_loads("channels_redis.pubsub:RedisPubSubChannelLayer", {"hosts": [f"unix://{path}"]}, [server.pid])
