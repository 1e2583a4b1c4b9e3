"""Exporter for Prometheus, the extra ``zmqcluster[prometheus]``. It reads the metrics when it is scraped."""

from collections.abc import Iterable, Iterator
from itertools import accumulate, chain

from prometheus_client import REGISTRY
from prometheus_client.core import CounterMetricFamily, GaugeMetricFamily, HistogramMetricFamily
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import Metric as Family
from prometheus_client.registry import Collector

from zmqcluster.runtime.node import Node
from zmqcluster.tools.monitoring.metrics import METRICS, Histogram, Metric

INFINITE = "+Inf"


class NodeCollector(Collector):
    """Reads the metrics of one node. A node that has stopped has none."""

    def __init__(self, node: Node) -> None:
        self._node = node

    def describe(self) -> Iterable[Family]:
        """The names alone, so that the registry need not read the values to find duplicates."""
        return [_family(metric) for metric in METRICS]

    def collect(self) -> Iterator[Family]:
        if self._node.scheduler.has_left:
            return
        for metric in METRICS:
            yield _read(metric, self._node)


def _family(metric: Metric) -> GaugeMetricFamily | CounterMetricFamily | HistogramMetricFamily:
    match metric.kind:
        case "gauge":
            return GaugeMetricFamily(metric.name, metric.help, labels=metric.labels)
        case "counter":
            return CounterMetricFamily(metric.name, metric.help, labels=metric.labels)
        case "histogram":
            return HistogramMetricFamily(metric.name, metric.help, labels=metric.labels)


def _read(metric: Metric, node: Node) -> Family:
    family = _family(metric)
    for labels, value in metric.read(node):
        if isinstance(family, HistogramMetricFamily):
            assert isinstance(value, Histogram)
            limits = [*map(str, value.limits), INFINITE]
            family.add_metric(labels, list(zip(limits, accumulate(value.counts), strict=True)), value.total)
        else:
            assert not isinstance(value, Histogram)
            family.add_metric(labels, value)
    return family


class _NodeAndProgram(Collector):
    """The metrics of a node, and those of the program in the default registry. A name that is in both appears once."""

    def __init__(self, node: Node) -> None:
        self._node = NodeCollector(node)

    def collect(self) -> Iterator[Family]:
        names = set()
        for family in chain(self._node.collect(), REGISTRY.collect()):
            if family.name not in names:
                names.add(family.name)
                yield family


def exposition(node: Node, accept: str) -> tuple[str, bytes]:
    """Return the content type and the text for a scrape, in the format that the header ``Accept`` asks for."""
    encode, content_type = choose_encoder(accept)
    return content_type, encode(_NodeAndProgram(node))
