"""Public docstrings describe every parameter, their examples work, and the generated pages are current."""

import ast
import inspect
import json
import re
from collections import Counter
from pathlib import Path
from typing import Any

import pytest

import zmqcluster as zc
from docs.site.public_api import Entry, entries_of, split_sections
from docs.site.reference import FOLDER, current_pages, examples_in
from docs.site.topics import TOPICS
from tests.support.readme import run_python

pytestmark = pytest.mark.always

# These examples run in this order, in one namespace. The others need a network, a framework or the reader's functions.
EXAMPLES_ON_A_NODE = (
    *("GenServer", "call", "Agent", "spawn", "Workers", "states", "Log", "Table", "DynamicSupervisor", "ChildSpec"),
    *("PartitionSupervisor", "ClusterRegistry", "Groups", "PubSub", "ClusterSupervisor", "Singleton"),
)
RUN_EXAMPLES = """
import ast, json, sys
import zmqcluster as zc

async def main():
    names = {"zc": zc, "__name__": __name__}
    for name, example in json.loads(sys.argv[1]):
        running = eval(compile(example, name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
        if running is not None:
            await running

zc.run(main, store=sys.argv[2])
"""


@pytest.fixture(scope="module")
def entries() -> dict[str, Entry]:
    for library in ("channels", "socketio", "django", "pydantic_ai"):
        pytest.importorskip(library)
    return {entry.name: entry for title in TOPICS for entry in entries_of(title)}


def undocumented_parameters(entry: Entry) -> list[str]:
    lists = [items for head, items in split_sections(entry.text) if head in ("Args", "Attributes")]
    described = {name for items in lists for names in items for name in re.findall(r"\w+", names)}
    return [name for name in entry.parameter_names if name not in described]


def test_each_exported_name_is_on_one_page() -> None:
    shown = Counter(name for names in TOPICS.values() for name in names.split())
    assert [name for name, count in shown.items() if count > 1] == []
    assert {name for name in shown if "." not in name} == {*zc.__all__, "testing"}


def test_each_public_class_and_method_has_a_docstring(entries: dict[str, Entry]) -> None:
    assert {"Subscription.get", "AsyncStoredQueue.join", "adapters.socketio.Manager"} <= entries.keys()
    assert [name for name, entry in entries.items() if not entry.text] == []


def test_each_parameter_is_described(entries: dict[str, Entry]) -> None:
    """The attributes of an error are explained by its message."""
    missing = {name: undocumented_parameters(entry) for name, entry in entries.items() if not entry.is_error}
    assert {name: parameters for name, parameters in missing.items() if parameters} == {}


def test_parameter_that_only_the_prose_mentions_is_undocumented() -> None:
    text = "Send ``value``.\n\nArgs:\n    *topics: Where\n        value: goes.\nRaises:\n    retain: No."
    entry = Entry("send", "function", text, ("*topics: str", "value: int", "*", "retain: bool = False"))
    assert undocumented_parameters(entry) == ["value", "retain"]


def test_generated_pages_are_current(entries: dict[str, Entry]) -> None:
    committed = {path.name: path.read_text("utf-8") for path in FOLDER.glob("*.md")}
    assert {name for name, _ in committed.items() ^ current_pages().items()} == set(), "run `make reference`"


def test_async_method_has_the_arguments_of_its_twin_and_its_own_example() -> None:
    text = inspect.getdoc(zc.AsyncBus.publish)
    assert text.endswith(inspect.getdoc(zc.Bus.publish).partition("Args:")[2])
    assert "The topic need not have subscribers" in text
    assert [example.split("(")[0] for example in examples_in(text)] == ["await bus.publish"]


def test_page_of_the_async_bus_links_to_the_text_that_it_shares(entries: dict[str, Entry]) -> None:
    publish = current_pages()["asyncbus.md"].partition("### `AsyncBus.publish`")[2].partition("###")[0]
    assert "(bus.md#buspublish)" in publish
    assert "await bus.publish(" in publish
    assert "Parameters" not in publish


def test_each_example_is_valid_python(entries: dict[str, Entry]) -> None:
    for entry in entries.values():
        for example in examples_in(entry.text):
            compile(example, entry.name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT)


async def run_examples(entry: Entry, names: dict[str, Any]) -> None:
    [example] = examples_in(entry.text)
    running = eval(compile(example, entry.name, "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True), names)
    if running is not None:
        await running


def test_examples_of_servers_run(entries: dict[str, Entry], tmp_path: Path) -> None:
    """They run in a process of their own, because the names of their classes would clash with those of other tests."""
    examples = [(name, *examples_in(entries[name].text)) for name in EXAMPLES_ON_A_NODE]
    ran = run_python("-c", RUN_EXAMPLES, json.dumps(examples), str(tmp_path / "examples.db"))
    assert ran.returncode == 0, ran.stderr


def test_examples_of_the_async_bus_run(entries: dict[str, Entry], tmp_path: Path) -> None:
    shown = [entry for name, entry in entries.items() if name.startswith("AsyncBus.") and examples_in(entry.text)]
    assert len(shown) >= 9

    async def main() -> None:
        async with zc.AsyncBus("examples") as bus:
            for entry in shown:
                await run_examples(entry, {"zc": zc, "bus": bus})

    zc.run(main, store=tmp_path / "examples.db", freeze=False)
