"""Metrics for Prometheus and spans for OpenTelemetry: the functions that switch them on.

Both libraries are extras, and are loaded by these functions alone.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from zmqcluster.core import set_tracer
from zmqcluster.runtime.current_node import node as current_node
from zmqcluster.runtime.extras import needs_extra
from zmqcluster.runtime.node import Node

if TYPE_CHECKING:
    from opentelemetry.trace import TracerProvider
    from prometheus_client.registry import Collector

__all__ = ["metrics_collector", "trace_calls"]


def metrics_collector(node: Node | None = None) -> Collector:
    """Return a collector for a registry of prometheus_client: ``REGISTRY.register(zc.metrics_collector())``.

    It reads the metrics of ``node``, by default the running one, when the registry is scraped. Any thread may do that.

    Raises:
        ConfigError: prometheus-client is not installed.
    """
    with needs_extra("prometheus"):
        from zmqcluster.tools.monitoring.prometheus import NodeCollector
    return NodeCollector(node or current_node())


def trace_calls(provider: TracerProvider | None = None, *, enabled: bool = True) -> None:
    """Make spans of the calls and casts between nodes, and of the requests and messages of a Bus.

    Each trace continues in letters, jobs, signals and alarms. This concerns all nodes and Buses of the program.
    Other nodes see the context if they trace too.

    Args:
        provider: by default the one that the program has set in ``opentelemetry.trace``.
        enabled: False switches it off again.
    Raises:
        ConfigError: opentelemetry-api is not installed.
    """
    from zmqcluster.durable.state import tracing  # slow to import, unless the program has workers

    if enabled:
        with needs_extra("opentelemetry"):
            from zmqcluster.tools.monitoring.bus_tracer import BusTracer
            from zmqcluster.tools.monitoring.work_tracer import WorkTracer
        set_tracer(BusTracer(provider))
        tracing.trace_with(WorkTracer(provider))
    else:
        set_tracer(None)
        tracing.trace_with(None)
