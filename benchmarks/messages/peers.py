"""What the contenders with other libraries share: the codec, and the two rows."""

from __future__ import annotations

from collections.abc import Callable, Coroutine
from typing import Any

import msgspec

from benchmarks.messages.loads import Requests, Tick, run_on_best_loop, serve_rows

encode = msgspec.msgpack.Encoder().encode
decode = msgspec.msgpack.Decoder(Tick).decode


def serve_broadcasts(publish: Callable[[Requests, int], Coroutine[Any, Any, None]]) -> None:
    """Answer requests with ``publish``, which gets those of a row and its number of subscribers."""
    serve_rows(
        {
            "pubsub.broadcast": lambda requests: run_on_best_loop(publish(requests, 1)),
            "pubsub.broadcast_4": lambda requests: run_on_best_loop(publish(requests, 4)),
        }
    )
