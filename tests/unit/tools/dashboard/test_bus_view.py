"""What the dashboard shows of a bus whose programs are all clients."""

from collections.abc import Mapping
from dataclasses import replace

from tests.unit.tools.dashboard.test_cluster_history import report, summary
from zmqcluster.tools.dashboard.bus_history import FLOWS_SHOWN, TOPICS_SHOWN
from zmqcluster.tools.dashboard.cluster_history import ClusterHistory
from zmqcluster.tools.dashboard.view import SAMPLES_MAX
from zmqcluster.tools.monitoring.traffic.report import Count, LinkState, NodeTraffic, ScopeTraffic, Subscribed
from zmqcluster.tools.monitoring.traffic.summary import Snapshot

OVEN = "oven-client-11-00000a@10.0.0.1"
KILN = "kiln-client-12-00000b@10.0.0.1"
PANEL = "panel-client-13-00000c@10.0.0.1"
HEAT = (Subscribed("heat.*", True),)


def counted(node: str, count: int, topic: str = "heat.top") -> Count:
    return Count(topic, node, count, 8 * count, 1_000.0, 0.0)


def poll(history: ClusterHistory, second: int, scopes: Mapping[str, ScopeTraffic], old: str | None = None) -> None:
    """``old`` is a further node, which does not count its traffic."""
    snapshot = Snapshot({}, {})
    if old is not None:
        snapshot.silent[old] = "it is old"
    names = [*scopes, *snapshot.silent]
    for name, scope in scopes.items():
        snapshot.reports[name] = NodeTraffic(name, 1, second, (scope,), tuple(map(LinkState, names)))
    reports = {name: replace(report(name, names, workers=0), children={}) for name in names}
    history.add(0, reports, dict.fromkeys(names, "up"))
    history.add_traffic(snapshot)


def test_each_program_has_its_own_share_of_a_topic() -> None:
    history = ClusterHistory()
    for second in range(SAMPLES_MAX + 5):
        oven = counted(OVEN, 10 * second)
        kiln = counted(KILN, second)
        scopes = {
            OVEN: ScopeTraffic("plant", published=(oven,)),
            KILN: ScopeTraffic("plant", published=(kiln,), received=(oven,), subscribed=HEAT),
            PANEL: ScopeTraffic("plant", received=(counted(OVEN, 3 * second), kiln), subscribed=HEAT),
        }
        poll(history, second, scopes)
    view = history.view()
    (flow,) = view.bus.flows
    assert (flow.senders, flow.receivers, flow.bytes_per_s) == ({OVEN: 10, KILN: 1}, {KILN: 11, PANEL: 4}, 88)
    assert view.bus.topics[0].per_s_then == [11] * SAMPLES_MAX
    assert summary(history) == ["All is well: 3 programs run."]
    assert not view.has_workers


def test_many_topics_between_the_same_programs_are_one_box() -> None:
    history = ClusterHistory()
    published = tuple(counted(OVEN, 1_000, f"heat.{number}") for number in range(400))
    poll(history, 1, {OVEN: ScopeTraffic("plant", published), PANEL: ScopeTraffic("plant", subscribed=HEAT)})
    bus = history.view().bus
    assert [(each.name, each.others, each.senders) for each in bus.flows] == [("heat.0", 399, {OVEN: 400})]
    assert (len(bus.topics), bus.topics_count, bus.flows_left_out) == (TOPICS_SHOWN, 400, 0)


def test_a_large_bus_is_asked_less_often_and_its_trends_keep_their_pace() -> None:
    history = ClusterHistory()
    scopes = {OVEN: ScopeTraffic("plant", tuple(counted(OVEN, 1, f"heat.{number}") for number in range(1_500)))}
    poll(history, 1, scopes)
    assert not history.bus.is_due()
    history.bus.skip()
    assert history.bus.is_due()
    poll(history, 3, scopes)
    assert len(history.view().bus.topics[0].per_s_then) == 3


def test_a_full_picture_keeps_the_mistyped_topic() -> None:
    history = ClusterHistory()
    names = [f"oven{number}@10.0.0.1" for number in range(30)]
    scopes = {name: ScopeTraffic("plant", (counted(name, 9_000, name),)) for name in names}
    scopes[OVEN] = ScopeTraffic("plant", (counted(OVEN, 9_000),))
    scopes[PANEL] = ScopeTraffic("plant", subscribed=(Subscribed("haet.top", False),))
    poll(history, 1, scopes)
    bus = history.view().bus
    assert [each.name for each in bus.flows if PANEL in each.troubled] == ["haet.top"]
    assert bus.flows_left_out == 32 - FLOWS_SHOWN
    assert summary(history)[0].startswith("Mistyped topic:")


def test_a_node_that_does_not_count_is_named_but_is_no_problem() -> None:
    history = ClusterHistory()
    poll(history, 1, {OVEN: ScopeTraffic("plant")}, old=KILN)
    assert summary(history) == ["All is well: 2 programs run."]
    assert "kiln" in history.view().bus.notes[0].more


def test_a_program_that_only_the_others_reach_is_not_well() -> None:
    history = ClusterHistory()
    for clock_ms in (1_000, 2_000):
        history.add(clock_ms, {OVEN: replace(report(OVEN, [OVEN, KILN], workers=0), children={})}, {OVEN: "up"})
    assert summary(history) == ["kiln is unreachable: the dashboard cannot connect, but other nodes can."]


def test_a_restarted_program_keeps_its_name() -> None:
    history = ClusterHistory()
    poll(history, 1, {OVEN: ScopeTraffic("plant")})
    poll(history, 2, {OVEN.replace("11", "99"): ScopeTraffic("plant")})
    assert [each.name for each in history.view().clients] == ["oven"]
