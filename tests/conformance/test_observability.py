"""Logs and telemetry events of crashes and supervisors."""

import asyncio
import logging
from collections.abc import Iterator, Mapping
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import arriving, end_of, run
from zmqcluster import telemetry


class Worker(zc.GenServer):
    """Ends with the reason that it is sent."""

    def init(self, secret: str = "none", fails: bool = False) -> zc.Stop | None:
        self.secret = secret
        return zc.Stop("broken") if fails else None

    def handle_call(self, request: Any, caller: zc.Call) -> Any:
        raise ValueError(request)

    def handle_cast(self, request: Any) -> Any:
        return zc.Stop(request)

    def format_status(self) -> Any:
        return {"secret": "*" * len(self.secret)}


Events = list[tuple[str, Mapping[str, Any]]]

EVENTS = ("zmqcluster.gen_server.terminated", "zmqcluster.supervisor.report", "zmqcluster.supervisor.progress")


@pytest.fixture
def events() -> Iterator[Events]:
    """The telemetry events of servers and supervisors, in order."""
    events: Events = []
    for event in EVENTS:
        telemetry.attach("test", event, lambda name, fields: events.append((name, fields)))
    yield events
    for event in EVENTS:
        telemetry.detach("test", event)


@pytest.mark.parametrize("reason", [zc.Normal(), zc.Shutdown(), zc.Shutdown("detail")])
def test_expected_end_of_a_server_is_not_reported(
    reason: Any, events: Events, caplog: pytest.LogCaptureFixture
) -> None:
    """Source: gen_server_SUITE:crash."""

    async def main() -> None:
        worker = await Worker.start()
        zc.cast(worker, reason)
        assert await end_of(worker.pid) == reason

    run(main)
    assert caplog.records == []
    assert events == []


def test_crash_of_a_server_is_one_report_with_state_and_last_message(
    events: Events, caplog: pytest.LogCaptureFixture
) -> None:
    """Source: gen_server_SUITE:crash; Elixir translator_test."""
    pids: dict[str, Any] = {}

    async def parent(owner: zc.Pid) -> None:
        pids["worker"] = (await Worker.start_link("hidden", name="worker")).pid
        zc.send(owner, "started")
        await zc.forever()

    async def main() -> None:
        zc.trap_exits(True)
        pids["parent"], pids["client"] = zc.spawn(parent, zc.self()), zc.self()
        await zc.receive()
        with pytest.raises(zc.ServerExited) as caught:
            await zc.call("worker", "the request")
        assert caught.value.server == pids["worker"]
        assert (caught.value.reason.kind, caught.value.reason.text) == ("ValueError", "the request")

    run(main, inspect_values=True)
    ((_, fields),) = events
    reason = fields["reason"]
    assert {key: fields[key] for key in ("server", "pid", "names", "client", "ancestors", "state")} == {
        "server": "Worker",
        "pid": pids["worker"],
        "names": ["worker"],
        "client": pids["client"],
        "ancestors": [pids["parent"]],
        "state": {"secret": "******"},
    }
    assert fields["initial_call"].endswith("test_observability:Worker.init")
    assert fields["last_message"].request == "the request"
    assert "handle_call" in reason.trace
    (record,) = caplog.records
    assert (record.name, record.levelno) == ("zmqcluster.gen_server", logging.ERROR)
    texts = {"last_message": "Call('the request')", "state": "{'secret': **********}"}
    assert vars(record)["zmqcluster"] == fields | texts
    for part in ("Worker", repr(pids["worker"]), "the request", "******", "ValueError", "handle_call"):
        assert part in record.getMessage()
    assert "hidden" not in record.getMessage()


def test_crash_of_a_plain_process_is_one_report_with_its_traceback(caplog: pytest.LogCaptureFixture) -> None:
    """Source: proc_lib crash report."""

    async def breaks() -> None:
        raise ValueError("boom")

    async def main() -> None:
        pid = zc.spawn(breaks)
        await end_of(pid)
        expected = zc.spawn(ends_with, zc.Shutdown())
        await end_of(expected)

    async def ends_with(reason: Any) -> None:
        zc.exit(reason)

    run(main)
    (record,) = caplog.records
    assert (record.name, record.levelno) == ("zmqcluster.process", logging.ERROR)
    assert "breaks" in record.getMessage()
    assert record.exc_info is not None
    assert isinstance(record.exc_info[1], ValueError)


def test_supervisor_reports_progress_crashes_failed_starts_and_its_own_shutdown(
    events: Events, caplog: pytest.LogCaptureFixture
) -> None:
    """Source: supervisor reports and progress reports of sasl."""
    pids: dict[str, Any] = {}

    async def main() -> None:
        spec = zc.ChildSpec("w", Worker, shutdown_s=1)
        supervisor = await zc.Supervisor.start([spec], max_restarts=1)
        pids["supervisor"] = supervisor.pid
        with pytest.raises(zc.StartFailed):
            await zc.Supervisor.start([zc.ChildSpec("f", Worker, ("", True))])
        for _ in range(2):
            pids["w"] = (await supervisor.which_children())[0].pid
            zc.cast(pids["w"], "bang")
            await arriving()

    with caplog.at_level(logging.INFO, "zmqcluster.supervisor"):
        run(main)
    seen = [
        (name.rpartition(".")[2], fields.get("context"), fields.get("offender", fields.get("started"))["id"])
        for name, fields in events
        if "supervisor" in name
    ]
    assert seen == [
        ("progress", None, "w"),
        ("report", "start_error", "f"),
        ("report", "child_terminated", "w"),
        ("progress", None, "w"),
        ("report", "child_terminated", "w"),
        ("report", "shutdown", "w"),
    ]
    crash = [fields for name, fields in events if fields.get("context") == "child_terminated"][-1]
    assert crash["supervisor"] == pids["supervisor"]
    assert crash["reason"] == "bang"
    assert crash["offender"] == {
        "id": "w",
        "pid": pids["w"],
        "server": "Worker",
        "restart": "permanent",
        "shutdown_s": 1,
        "kind": "worker",
    }
    levels = [record.levelname for record in caplog.records if record.name == "zmqcluster.supervisor"]
    assert levels == ["INFO", "ERROR", "ERROR", "INFO", "ERROR", "ERROR"]


def test_start_of_a_child_of_the_package_is_logged_at_debug_level(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        await zc.Supervisor.start([zc.Registry("names"), Worker])

    with caplog.at_level(logging.DEBUG, "zmqcluster.supervisor"):
        run(main)
    *ours, users = [record.levelname for record in caplog.records if " started " in record.getMessage()]
    assert (set(ours), users) == ({"DEBUG"}, "INFO")


def test_child_that_was_killed_after_its_shutdown_time_is_a_shutdown_error(
    events: Events, caplog: pytest.LogCaptureFixture
) -> None:
    """Source: supervisor:shutdown/1."""

    class Stubborn(Worker):
        def init(self, secret: str = "none", fails: bool = False) -> None:
            zc.trap_exits(True)

        async def terminate(self, reason: Any) -> None:
            await asyncio.sleep(3600)

    async def main() -> None:
        supervisor = await zc.Supervisor.start([zc.ChildSpec("s", Stubborn, shutdown_s=0.05)])
        await zc.stop(supervisor, zc.Shutdown())

    run(main)
    (report,) = [fields for name, fields in events if name.endswith("supervisor.report")]
    assert (report["context"], report["reason"]) == ("shutdown_error", zc.Killed())
    assert len(caplog.records) == 1


def test_span_emits_start_and_stop_or_exception_with_the_same_context() -> None:
    """Source: telemetry_SUITE span."""
    events: Events = []
    names = ("work.start", "work.stop", "work.exception")
    for name in names:
        telemetry.attach("test", name, lambda name, fields: events.append((name, fields)))
    with telemetry.span("work", job=7):
        pass
    with pytest.raises(ValueError, match="boom"), telemetry.span("work", job=8):
        raise ValueError("boom")
    for name in names:
        telemetry.detach("test", name)
    assert [(name, fields["job"]) for name, fields in events] == [
        ("work.start", 7),
        ("work.stop", 7),
        ("work.start", 8),
        ("work.exception", 8),
    ]
    contexts = [fields["span_context"] for _, fields in events]
    assert contexts[0] is contexts[1]
    assert contexts[1] is not contexts[2]
    assert contexts[2] is contexts[3]
    assert events[1][1]["duration_ns"] >= 0
    assert str(events[3][1]["error"]) == "boom"
    assert events[3][1]["error"].__traceback__ is not None


def test_describe_returns_names_queue_links_parent_and_label() -> None:
    """Source: LiveDashboard, processes page."""

    async def main() -> None:
        worker = await Worker.start_link(name="worker")
        zc.send(worker, "unread")
        scheduler = zc.node().scheduler
        listed = {pid: scheduler.describe(pid) for pid in scheduler.pids()}
        info = listed[worker.pid]
        assert info is not None
        assert {key: info[key] for key in ("names", "queued", "links", "parent", "label")} == {
            "names": ["worker"],
            "queued": 1,
            "links": [zc.self()],
            "parent": zc.self(),
            "label": "Worker",
        }
        assert listed[zc.self()]["label"]  # type: ignore[index]
        await arriving()

    run(main)
