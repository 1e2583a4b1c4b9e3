"""One look at a cluster, for ``topics`` and ``doctor``. They find what the dashboard's headline would say.

    checks of the traffic    monitoring/traffic/findings.py  ──┬──> the headline, once a second
    checks of the rest       sentences.py                    ──┴──> ``check_up``, once
"""

from collections.abc import Sequence

from zmqcluster.runtime.current_node import node
from zmqcluster.tools.dashboard.view import Sentence
from zmqcluster.tools.dashboard.watch import ClusterWatch
from zmqcluster.tools.monitoring.traffic.checks.finding import Finding
from zmqcluster.tools.monitoring.traffic.collect import INTERVAL_S, TIMEOUT_S, measure
from zmqcluster.tools.monitoring.traffic.findings import findings
from zmqcluster.tools.monitoring.traffic.rows import Summary


async def check_up(
    seeds: Sequence[str], interval_s: float = INTERVAL_S, timeout_s: float = TIMEOUT_S
) -> tuple[Summary, list[Finding]]:
    """Return the traffic of the cluster of ``seeds``, and all findings, the problems first."""
    watch = ClusterWatch(node(), seeds)
    summary = await measure(seeds, interval_s, timeout_s, watch.unattended_stores.add_to)
    found = findings(summary)
    if summary.peers:
        view = await watch.look_without_traffic(list(summary.peers), timeout_s)
        # The traffic says why a node does not answer, and unconnected seeds may be separate systems.
        found += [_finding(each) for each in view.sentences if each.level != "good" and each.kind != "unreachable"]
    return summary, sorted(found, key=lambda each: not each.is_problem)


def _finding(sentence: Sentence) -> Finding:
    text = f"{sentence.what} {sentence.more}".rstrip(". ")
    return Finding(sentence.kind, text, is_problem=sentence.level == "bad", nodes=())
