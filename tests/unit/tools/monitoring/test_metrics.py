"""Metrics of a node: what they show, and that the catalogue in the docs, the dashboard and the alerts know them."""

import asyncio
import json
import re
import shutil
import subprocess
import sys
import threading
import time
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry, Counter, generate_latest
from prometheus_client.parser import text_string_to_metric_families

import zmqcluster as zc
from tests.support.node_process import free_name, free_port
from tests.support.running import run
from zmqcluster.runtime.metrics import LAGS_S, LoopLag
from zmqcluster.runtime.overload import REASONS, report_overload
from zmqcluster.testing import Simulation
from zmqcluster.tools.monitoring import metrics
from zmqcluster.tools.monitoring.metrics import METRICS
from zmqcluster.tools.monitoring.prometheus import exposition

ROOT = Path(__file__).parents[4]
CATALOGUE = (ROOT / "docs/reference/metrics.md").read_text("utf-8")
DASHBOARD = ROOT / "deploy" / "prometheus" / "grafana-dashboard.json"
ALERTS = ROOT / "deploy" / "prometheus" / "alerts.yaml"
NAMES = {metric.name for metric in METRICS}
SERIES = NAMES | {f"{metric.name}_{part}" for metric in METRICS for part in ("bucket", "sum", "count")}

needs_promtool = pytest.mark.skipif(
    shutil.which("promtool") is None, reason="promtool, of Prometheus, is not installed"
)


class Shop(zc.GenServer):
    """Answers calls, and ends when it is told to."""

    @zc.call
    def sell(self, count: int) -> int:
        return count

    @zc.cast
    def fail(self) -> None:
        raise ValueError("sold out")


class Shops(zc.Supervisor):
    children = [zc.ChildSpec("shop", Shop, name="shop")]


def samples(node: zc.Node) -> dict[str, dict[tuple[str, ...], float]]:
    """The exported values by name and labels, read as Prometheus does."""
    _, text = exposition(node, "")
    found: dict[str, dict[tuple[str, ...], float]] = {}
    for family in text_string_to_metric_families(text.decode()):
        for sample in family.samples:
            found.setdefault(sample.name, {})[tuple(sample.labels.values())] = sample.value
    return found


@pytest.fixture
def simulation() -> Any:
    with Simulation(seed=3, nodes=2) as simulation:
        for name in simulation.names:
            simulation.start(name, start_cluster)
        simulation.eventually(lambda: len(simulation.node("a").nodes()) == 1, within_ms=5_000)
        simulation.run_ms(1_000)
        yield simulation


async def start_cluster() -> None:
    await zc.Supervisor.start(
        [zc.ClusterRegistry("names").child_spec(), zc.ClusterSupervisor("shops").child_spec(), Shops]
    )
    await zc.forever()


def test_two_nodes_then_links_calls_restarts_children_and_registries(simulation: Simulation) -> None:
    a, b = simulation.full_name("a"), simulation.full_name("b")

    async def main() -> None:
        for count in range(3):
            await Shop.at(("shop", b)).sell(count)
        with pytest.raises(zc.NoProcessError):
            await zc.call(("nobody", b), 1)
        Shop.at("shop").fail()
        await zc.ClusterRegistry("names").register("ada", zc.spawn(zc.receive, lambda _: False))
        for number in range(20):
            await zc.ClusterSupervisor("shops").ensure(f"shop {number}", Shop)

    simulation.run_on("a", main)
    simulation.run_ms(2_000)
    here, there = samples(simulation.node("a")), samples(simulation.node("b"))
    assert here["zmqcluster_node_info"] == {(a, zc.__version__): 1}
    assert here["zmqcluster_nodes"] == {("up",): 1, ("stalled",): 0, ("suspect",): 0, ("down",): 0}
    assert here["zmqcluster_link_sent_bytes_total"][b,] > 1_000
    assert here["zmqcluster_link_sent_messages_total"][b,] == there["zmqcluster_link_received_messages_total"][a,]
    assert here["zmqcluster_link_held_senders"] == {(b,): 0}
    assert here["zmqcluster_calls_total"][f"{__name__}:Shop.sell", "ok"] == 3
    assert here["zmqcluster_calls_total"]["handle_call", "noproc"] == 1
    assert here["zmqcluster_call_duration_seconds_count"][f"{__name__}:Shop.sell",] == 3
    assert here["zmqcluster_child_restarts_total"] == {("Supervisor",): 0, ("Shops",): 1, ("shops",): 0}
    assert here["zmqcluster_children"]["shops",] + there["zmqcluster_children"]["shops",] == 20
    assert there["zmqcluster_registry_entries"]["cluster", "names"] == 1
    assert there["zmqcluster_registry_missing_changes"] == {("cluster", "names"): 0}
    assert here["zmqcluster_processes"][()] == simulation.node("a").scheduler.process_count


def test_counters_exist_before_their_first_event(simulation: Simulation) -> None:
    simulation.run_on("a", lambda: Shop.at("shop").sell(1))
    here = samples(simulation.node("a"))
    sources = "".join(path.read_text("utf-8") for path in (ROOT / "zmqcluster" / "runtime").rglob("*.py"))
    assert here["zmqcluster_rejected_total"] == {(each,): 0 for each in re.findall(r'counters\["(\w+)"\]', sources)}
    assert here["zmqcluster_child_restarts_total"]["Shops",] == 0


@pytest.mark.parametrize(("name", "up_count"), [("top-7-00ff00", 0), ("camera-client-7-00ff00", 1)])
def test_ended_commands_and_clients_are_not_down(name: str, up_count: int) -> None:
    with Simulation(1, ["a", name]) as simulation:
        simulation.start("a")
        simulation.start(name)
        assert simulation.run_on(name, lambda: zc.connect(simulation.node("a").name))
        simulation.run_ms(1_000)
        assert samples(simulation.node("a"))["zmqcluster_nodes"]["up",] == up_count
        simulation.crash(name)
        simulation.run_ms(10_000)
        assert samples(simulation.node("a"))["zmqcluster_nodes"]["down",] == 0


def test_node_is_lost_then_its_children_are_taken_and_it_is_down(simulation: Simulation) -> None:
    async def main() -> None:
        for number in range(20):
            await zc.ClusterSupervisor("shops").ensure(f"shop {number}", Shop)

    simulation.run_on("a", main)
    of_b = samples(simulation.node("b"))["zmqcluster_children"]["shops",]
    simulation.crash("b")
    simulation.run_ms(10_000)
    here = samples(simulation.node("a"))
    assert of_b > 0
    assert here["zmqcluster_children_moved_total"]["shops", "taken"] == of_b
    assert (here["zmqcluster_nodes"]["up",], here["zmqcluster_nodes"]["down",]) == (0, 1)
    assert "zmqcluster_link_sent_bytes_total" not in here


def test_node_without_a_first_peer_then_alone_until_it_has_one() -> None:
    with Simulation(seed=3, nodes=2) as simulation:
        simulation.start("a")
        simulation.run_ms(5_000)
        assert samples(simulation.node("a"))["zmqcluster_alone_seconds"][()] == pytest.approx(5, abs=0.1)
        simulation.start("b")
        simulation.eventually(lambda: simulation.node("a").nodes() != [], within_ms=10_000)
        assert samples(simulation.node("a"))["zmqcluster_alone_seconds"] == {(): 0}


def test_mailboxes_are_summed_and_the_longest_is_shown() -> None:
    async def main() -> None:
        for messages in (1, 4):
            idle = zc.spawn(zc.receive, lambda _: False)
            for number in range(messages):
                zc.send(idle, number)
        here = samples(zc.node())
        assert here["zmqcluster_mailbox_messages"] == {(): 5}
        assert here["zmqcluster_mailbox_longest_messages"] == {(): 4}
        assert "zmqcluster_loop_lag_seconds_count" not in here  # a node without a name has no ticks

    run(main)


def test_more_peers_than_the_limit_then_the_last_are_one(
    simulation: Simulation, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(metrics, "PEERS_MAX", 0)
    assert set(samples(simulation.node("a"))["zmqcluster_link_buffered_bytes"]) == {("other",)}


def test_lag_is_counted_by_its_limits_and_grows_while_the_loop_is_blocked() -> None:
    lag = LoopLag(tick_s=0.1, now_s=10.0)
    for now_s in (10.1, 10.2, 10.33):
        lag.ticked(now_s)
    assert dict(zip(LAGS_S, lag.counts, strict=False))[0.05] == 1
    assert (sum(lag.counts), round(lag.total_s, 6)) == (3, 0.03)
    assert (lag.blocked_s(10.4), round(lag.blocked_s(12.43), 6)) == (0.0, 2.0)


def test_text_of_users_stays_text_in_labels() -> None:
    async def main() -> None:
        name = 'with "quotes"\n# TYPE made_up gauge'
        await zc.Supervisor.start([zc.Registry(name).child_spec()])
        assert samples(zc.node())["zmqcluster_registry_entries"] == {("local", name): 0}

    run(main)


# --- over HTTP, and in a registry of the program


def scrape(port: int) -> tuple[int, str]:
    connection = HTTPConnection("127.0.0.1", port, timeout=10)
    try:
        connection.request("GET", "/metrics")
        answer = connection.getresponse()
        return answer.status, answer.read().decode()
    finally:
        connection.close()


def test_health_port_serves_all_metrics_while_the_loop_is_blocked() -> None:
    port, answers = free_port(), []
    sold = Counter("shop_sold", "Counted by the program.")
    sold.inc(7)

    async def main() -> None:
        async with zc.running(name=free_name("shop"), health=f"127.0.0.1:{port}"):
            status, _ = await asyncio.to_thread(scrape, port)
            assert status == 200
            thread = threading.Thread(target=lambda: answers.append(scrape(port)))
            thread.start()
            while not answers:  # the loop is blocked
                time.sleep(0.01)
            thread.join()

    asyncio.run(main())
    ((status, text),) = answers
    assert status == 200
    assert "\nshop_sold_total 7.0\n" in text
    assert 'zmqcluster_nodes{state="up"} 0.0' in text


def test_collector_in_a_registry_of_the_program() -> None:
    async def main() -> zc.Node:
        registry.register(zc.metrics_collector())
        assert b"zmqcluster_processes " in generate_latest(registry)
        return zc.node()

    registry = CollectorRegistry()
    run(main)
    assert generate_latest(registry) == b""  # the node has ended


def test_extra_is_missing_then_config_error_names_it(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        with pytest.raises(zc.ConfigError, match=r"zmqcluster\[prometheus\]"):
            zc.metrics_collector()
        with pytest.raises(zc.ConfigError, match=r"zmqcluster\[opentelemetry\]"):
            zc.trace_calls()

    for module in ("prometheus", "opentelemetry"):  # imported directly: what they import may be loaded already
        monkeypatch.setitem(sys.modules, f"zmqcluster.tools.monitoring.{module}", None)
    run(main)


# --- the catalogue, the dashboard and the alerts


def names_in(text: str) -> set[str]:
    return set(re.findall(r"zmqcluster_\w+", text))


def test_dashboard_uses_exported_names_only() -> None:
    panels = json.loads(DASHBOARD.read_text("utf-8"))["panels"]
    queries = [target["expr"] for panel in panels for target in panel.get("targets", ())]
    assert len(queries) > 10
    assert names_in("\n".join(queries)) - SERIES == set()


def test_alerts_use_exported_names_and_have_their_section_in_the_docs() -> None:
    rules = ALERTS.read_text("utf-8")
    alerts = re.findall(r"alert: (\w+)", rules)
    assert names_in(rules) - SERIES == set()
    assert re.findall(r"^### (Zmqcluster\w+)$", CATALOGUE, re.MULTILINE) == alerts
    assert [name for name in alerts if f"metrics.md#{name.lower()}" not in rules] == []


@needs_promtool
def test_promtool_finds_no_fault(simulation: Simulation) -> None:
    _, text = exposition(simulation.node("a"), "")
    own = "\n".join(line for line in text.decode().splitlines() if "zmqcluster_" in line)
    checked = subprocess.run(["promtool", "check", "metrics"], input=f"{own}\n", text=True, capture_output=True)
    assert (checked.returncode, checked.stdout, checked.stderr) == (0, "", "")
    checked = subprocess.run(["promtool", "check", "rules", str(ALERTS)], text=True, capture_output=True)
    assert checked.returncode == 0, checked.stderr


def test_each_reason_of_overload_is_exported_before_its_first_event(simulation: Simulation) -> None:
    node = simulation.node("a")
    assert samples(node)["zmqcluster_overload_total"] == {(reason,): 0 for reason in REASONS}
    report_overload(node.scheduler, "call_refused", "Shop", 3)
    report_overload(node.scheduler, "call_refused", 'a "bad"\nname \udc80', 4)
    found = samples(node)
    assert found["zmqcluster_overload_total"]["call_refused",] == 7
    assert found["zmqcluster_overload_by_subject_total"] == {
        ("call_refused", "Shop"): 3,
        ("call_refused", 'a "bad"\\nname \\udc80'): 4,
    }


def test_each_reason_of_overload_is_explained_in_the_docs() -> None:
    runbook = CATALOGUE[CATALOGUE.index("### ZmqclusterOverloaded") : CATALOGUE.index("### ZmqclusterChildrenRestart")]
    assert set(re.findall(r"(?:^\| |\(reason )`(\w+)`", runbook, re.MULTILINE)) == REASONS.keys()


def alert_case(series: str, values: str, minute: int, alert: str | None) -> dict[str, Any]:
    """Return a test for promtool: with these values of a node, only this alert fires at that minute."""
    firing = 'count by (alertname) (ALERTS{alertstate="firing"})'
    expected = [{"labels": f'{{alertname="Zmqcluster{alert}"}}', "value": 1}] if alert else []
    inputs = {"zmqcluster_node_info": "1x40", series: values}
    return {
        "interval": "30s",
        "input_series": [{"series": name, "values": each} for name, each in inputs.items()],
        "promql_expr_test": [{"expr": firing, "eval_time": f"{minute}m", "exp_samples": expected}],
    }


def check_alerts(cases: list[dict[str, Any]], folder: Path) -> None:
    (folder / "cases.yml").write_text(json.dumps({"rule_files": [str(ALERTS)], "tests": cases}))
    checked = subprocess.run(["promtool", "test", "rules", "cases.yml"], cwd=folder, text=True, capture_output=True)
    assert checked.returncode == 0, checked.stdout + checked.stderr


@needs_promtool
def test_work_that_cannot_start_raises_an_alert_and_work_that_waits_does_not(tmp_path: Path) -> None:
    letters = 'zmqcluster_stored_letters{{kind="hooks", status="{}"}}'.format
    overdue = 'zmqcluster_overdue_work{kind="hooks"}'
    with_a_restart = "1x5 stale _ 1x30"
    briefly = "1 1 0x30"
    cases = [
        alert_case('zmqcluster_jobs{kind="django.tasks", status="failed"}', "30x30", 1, "JobsNeedRepair"),
        alert_case('zmqcluster_parked_letters{kind="hooks"}', "1x30", 1, "MailParked"),
        alert_case(letters("held"), with_a_restart, 6, "MailHeld"),
        *(alert_case(each, with_a_restart, 6, "WorkOverdue") for each in (letters("overdue"), overdue)),
        *(alert_case(each, briefly, 5, None) for each in (letters("held"), letters("overdue"), overdue)),
        *(alert_case(letters(status), "1000x30", 10, None) for status in ("queued", "delayed")),
        alert_case('zmqcluster_jobs{kind="hooks", status="suspended"}', "1000x30", 10, None),
        alert_case('zmqcluster_queue_messages{queue="q", status="failed"}', "1x30", 1, "QueueMessagesFailed"),
        alert_case('zmqcluster_queue_messages{queue="q", status="waiting"}', with_a_restart, 6, "QueueWithoutMember"),
        alert_case("zmqcluster_queue_unmatched_messages", "1x60", 16, "QueueMessagesUnmatched"),
        alert_case("zmqcluster_work_count_late_seconds", "0+30x30", 6, "WorkUnknown"),
        alert_case("zmqcluster_node_info", "1 1 stale", 7, "NoNode"),
    ]
    check_alerts(cases, tmp_path)


@needs_promtool
def test_a_stalled_queue_raises_an_alert_and_a_long_function_does_not(tmp_path: Path) -> None:
    def case(oldest_s: int, waiting_count: int, alert: str | None) -> dict[str, Any]:
        made = alert_case('zmqcluster_queue_oldest_seconds{queue="q"}', f"{oldest_s}+30x30", 6, alert)
        made["input_series"] += [
            {"series": 'zmqcluster_queue_members{queue="q"}', "values": "1x30"},
            {"series": 'zmqcluster_queue_messages{queue="q", status="waiting"}', "values": f"{waiting_count}x30"},
        ]
        return made

    check_alerts([case(2_000, 3, "QueueBacklog"), case(2_000, 0, None), case(600, 3, None)], tmp_path)


@needs_promtool
def test_one_event_of_any_reason_raises_one_alert_and_pauses_only_when_they_last(tmp_path: Path) -> None:
    def case(reason: str, values: str, minute: int, alert: str | None) -> dict[str, Any]:
        return alert_case(f'zmqcluster_overload_total{{reason="{reason}"}}', values, minute, alert)

    refusals = {"call_refused", "call_expired", "send_refused", "store_backlog", "inbox_full", "job_refused"}
    refusals.add("callback_refused")
    once = "0 0 1x30"
    drops = sorted(REASONS.keys() - refusals - {"sender_paused", "alarm_lost"})
    cases = [
        *(case(reason, once, 2, "Overloaded") for reason in sorted(refusals)),
        *(case(reason, once, 2, "MessagesDropped") for reason in drops),
        *(case(reason, once, 7, None) for reason in ("call_refused", "cast_lost", "sender_paused")),
        case("sender_paused", once, 2, None),
        case("alarm_lost", once, 2, "AlarmLost"),
        case("sender_paused", "0+5x30", 7, "BackPressure"),
    ]
    check_alerts(cases, tmp_path)
