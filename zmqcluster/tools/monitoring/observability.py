"""Metrics for Prometheus and spans for OpenTelemetry: the functions that switch them on.

Both libraries are extras, and are loaded by these functions alone.
"""

from __future__ import annotations  # so that ``inspect.signature`` works without the extra

lazy from opentelemetry.trace import TracerProvider
lazy from prometheus_client.registry import Collector

from zmqcluster.core import set_tracer
from zmqcluster.runtime.current_node import node as current_node
from zmqcluster.runtime.extras import needs_extra
from zmqcluster.runtime.node import Node
lazy from zmqcluster.durable.state import tracing


def metrics_collector(node: Node | None = None) -> Collector:
    """Return a prometheus_client collector for a node's metrics, as in ``REGISTRY.register(zc.metrics_collector())``.

    The metrics are read each time that the registry is scraped, which any thread may do.

    Args:
        node: The node. Defaults to the node on which the caller runs.
    Raises:
        ConfigError: prometheus-client is not installed.
    """
    with needs_extra("prometheus"):
        from zmqcluster.tools.monitoring.prometheus import NodeCollector
    return NodeCollector(node or current_node())


def trace_calls(provider: TracerProvider | None = None, *, enabled: bool = True) -> None:
    """Create OpenTelemetry spans for the calls and casts between nodes, and for the requests and messages of a Bus.

    A trace continues through stored messages, jobs, signals and alarms. The setting applies to all nodes and Buses of
    this program. Other nodes see the trace context if they also call this function.

    Args:
        provider: The ``TracerProvider``. Defaults to the provider that the program has set in ``opentelemetry.trace``.
        enabled: False turns tracing off again. Defaults to True.
    Raises:
        ConfigError: opentelemetry-api is not installed.
    """
    if enabled:
        with needs_extra("opentelemetry"):
            from zmqcluster.tools.monitoring.opentelemetry import BusTracer
            from zmqcluster.tools.monitoring.workers.work_tracer import WorkTracer
        set_tracer(BusTracer(provider))
        tracing.trace_with(WorkTracer(provider))
    else:
        set_tracer(None)
        tracing.trace_with(None)
