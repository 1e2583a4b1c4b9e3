"""The page of a worker and the store, as the application answers in virtual time."""

import json
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any
from urllib.parse import urlencode

import pytest

import zmqcluster as zc
from tests.support.web.watched_chats import KEY, MARKUP, Chat, chats, fill
from tests.unit.tools.dashboard.test_application import get
from zmqcluster.stores.store import Key, Saved
from zmqcluster.testing import Simulation
from zmqcluster.tools.monitoring import inspect

KIND = "watched_chats"


@contextmanager
def filled(*, allows_values: bool = False, nodes: int = 2) -> Iterator[Simulation]:
    async def main() -> None:
        zc.node().inspect_values = allows_values
        await inspect.serve()
        await zc.Supervisor.start_link([chats])
        await zc.forever()

    with Simulation(seed=1, nodes=nodes) as simulation:
        for name in simulation.names:
            simulation.start(name, main)
        simulation.run_ms(1_000)
        simulation.run_on("a", fill)
        yield simulation


def ask(simulation: Simulation, path: str, **query: str) -> Any:
    return json.loads(simulation.run_on("a", lambda: get(path, urlencode(query))))


def page_of(simulation: Simulation, key: str = KEY) -> Any:
    return ask(simulation, "/worker", kind=KIND, key=key)


def view_of(simulation: Simulation) -> Any:
    return json.loads(simulation.run_on("a", lambda: get("/live")).strip().rpartition("data: ")[2])


def test_a_sleeping_worker_is_found_and_shown_without_waking_it() -> None:
    with filled() as simulation:
        for text in (KEY, f"{KIND}/{KEY}"):
            assert ask(simulation, "/find", text=text) == [{"scope": KIND, "id": KEY, "node": "", "state": "asleep"}]
        page = page_of(simulation)
        assert f"{KIND}/{KEY}" not in simulation.children() and page["instances"] == []
    saved = page["saved"]
    assert [each["name"] for each in saved["attributes"]] == ["title", "password", "profile"]
    assert [(each["name"], each["count"]) for each in saved["collections"]] == [("turns", 12), ("notes", 2)]
    assert [(each["name"], each["every_ms"]) for each in saved["alarms"]] == [("digest", 86_400_000)]
    assert [(each["status"], each["is_undelivered"]) for each in saved["mail"]] == [
        ("parked", True),
        ("delayed", False),
    ]


def test_no_value_and_no_error_text_leaves_a_node_by_default() -> None:
    with filled() as simulation:
        page, view = page_of(simulation), view_of(simulation)
    assert page["crash"]["text"] == "crashed: ValueError" and "in login" in page["crash"]["detail"]
    assert [step["value"] for step in page["saved"]["jobs"][0]["steps"]] == [None, "LookupError", None]
    assert any(event["text"] == "crashed: ValueError" for event in view["events"])
    assert not any(word in json.dumps([page, view]) for word in ("private", "hunter2"))


def test_allowed_values_are_shown_without_secrets() -> None:
    with filled(allows_values=True) as simulation:
        page, view = page_of(simulation), view_of(simulation)
    saved = page["saved"]
    assert json.loads(saved["attributes"][0]["value"]) == MARKUP
    assert [row["key"] for row in saved["collections"][0]["rows"]] == [str(number) for number in range(2, 12)]
    assert saved["mail"][1]["arguments"] == 'user="private later", password="**********"'
    (job,) = saved["jobs"]
    assert (job["status"], job["arguments"]) == ("sleeping", 'text="private question", api_key="**********"')
    search, check, sleep = job["steps"]
    assert search["value"] == '[Turn(role="tool", text="private result")]'
    assert (check["value"], sleep["name"]) == ("LookupError: private failure", "follow up")
    assert MARKUP in page["crash"]["text"]
    assert "hunter2" not in json.dumps([page, view])


def test_a_class_with_its_own_format_status_shows_no_values(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Chat, "format_status", lambda _: {})
    with filled(allows_values=True) as simulation:
        saved = page_of(simulation)["saved"]
    assert saved["hidden_by"] == "format_status" and "private" not in json.dumps(saved)


def test_a_crash_in_init_is_the_last_crash_and_keeps_its_text_out_of_all_events(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def init(_: Chat) -> None:
        raise KeyError(MARKUP)

    async def crash() -> None:
        with suppress(zc.ClusterError):
            await chats["bob"].login("", "")

    with filled() as simulation:
        monkeypatch.setattr(Chat, "init", init)
        simulation.run_on("a", crash)
        view, page = view_of(simulation), page_of(simulation, "bob")
    assert "private" not in json.dumps([view, page])
    assert page["crash"]["text"].endswith(": KeyError")


def test_a_failed_job_is_the_last_crash(monkeypatch: pytest.MonkeyPatch) -> None:
    async def search(text: str) -> None:
        raise KeyError(text)

    with filled(nodes=1) as simulation:
        monkeypatch.setattr("tests.support.web.watched_chats.search", search)
        simulation.run_on("a", lambda: chats["carol"].fill())
        simulation.run_ms(60_000)
        view, page = view_of(simulation), page_of(simulation, "carol")
    assert page["crash"]["text"] == "failed in the job answer: KeyError" and page["saved"]["jobs"] == []
    assert "private" not in json.dumps([view, page])


def test_a_running_worker_names_its_node_and_an_unknown_kind_says_so() -> None:
    with filled() as simulation:
        (pid,) = simulation.children()[f"{KIND}/bob"]
        (instance,) = page_of(simulation, "bob")["instances"]
        assert (instance["node"], instance["process"]["queued"]) == (pid.node, 0)
        assert ask(simulation, "/worker", kind="nobody", key="x") == {
            "problem": "No node runs workers of the kind 'nobody'."
        }


def test_a_damaged_state_is_a_problem_of_its_page_alone() -> None:
    with filled() as simulation:
        simulation.store.rows[Key(KIND, "damaged")] = "", Saved(1, 1, b"\x01")
        assert "DecodeError" in page_of(simulation, "damaged")["saved"]["problem"]
        assert "problem" not in page_of(simulation)["saved"]


def test_the_text_of_an_error_cannot_forge_a_line_in_the_log_of_a_parked_letter(
    caplog: pytest.LogCaptureFixture,
) -> None:
    with filled(nodes=1) as simulation:
        simulation.run_on("a", lambda: chats["bob"].login.enqueue("\x1b[2J", ""))
        simulation.run_ms(100)
    *_, parked = (line for line in caplog.messages if "is parked" in line)
    assert parked.isprintable() and "[2J is unknown" in parked


def test_a_store_in_trouble_is_reported_with_its_backlog(monkeypatch: pytest.MonkeyPatch) -> None:
    async def fail(_: object) -> None:
        raise OSError("the disk is full")

    with filled(nodes=1) as simulation:
        view = view_of(simulation)
        assert view["cluster"] == simulation.node("a").cluster and view["stores"][0]["median_s"] is not None
        with monkeypatch.context() as patch:
            patch.setattr(simulation.store, "save", fail)
            simulation.run_on("a", lambda: chats["bob"].rename("new"))
            first = view_of(simulation)["sentences"][0]
            page = page_of(simulation, "bob")
        simulation.run_ms(3_000)
    assert first["what"] == "The store is in trouble:"
    assert first["more"].endswith("the disk is full. One worker waits for a commit.")
    assert "the disk is full" in page["saved"]["problem"] and len(page["instances"]) == 1
