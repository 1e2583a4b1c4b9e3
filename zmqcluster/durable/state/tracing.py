"""Trace context propagation for stored work: letters, jobs, signals and alarms.

``tracer`` is None unless the program traces, and each caller checks that first, so that tracing costs no call while it
is off. It is an object of a higher layer: tools/monitoring/workers/work_tracer.py. A *trace* is the text that is
stored with the work. Work that begins outside a trace has "", which is not stored, and makes no span.
"""

from collections.abc import Callable
from typing import Any, Literal, NamedTuple, Protocol

from zmqcluster.stores.store import Key


class Destination(NamedTuple):
    """What a span is about. ``name`` is that of the method, the job, the signal or the alarm."""

    sort: Literal["letter", "job", "signal", "alarm"]
    worker: Key
    name: str
    id: str = ""
    attempt: int = 0


class Tracer(Protocol):
    """A span around a function that returns a coroutine ends with that coroutine."""

    def send(self, to: Destination, *, is_linked: bool = False) -> str:
        """Record that the running code stores work; return its trace. Linked work begins a trace of its own."""
        ...

    def process(self, to: Destination, trace: str, function: Callable[[], Any]) -> Any:
        """Call the function in a span that continues ``trace``. It never inherits the context of the running code."""

    def receive(self, to: Destination, trace: str) -> None:
        """Record in ``trace`` that the running code, which stays in its own trace, has received something."""

    def step(self, name: str, attempt: int, function: Callable[[], Any]) -> Any:
        """Call the function in a child of the current span."""

    def fail(self, error_type: str, text: str) -> None:
        """Mark the current span as failed."""


tracer: Tracer | None = None


def trace_with(new_tracer: Tracer | None) -> None:
    """Trace the stored work of all nodes of the program from now on; None switches that off."""
    global tracer
    tracer = new_tracer
