"""A use of a Log or a Table as a list or a dict gets the right result, or an error that says what to do."""

from __future__ import annotations

import copy
import re
import textwrap
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.program_releases import Releases
from tests.support.program_releases import release as release
from tests.unit.durable.rows.scripted import Chat, Note, contents, run, running
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.durable.commit import pending_rows

MISTAKES = {
    "self.turns = []": "Chat.turns is a Log, which is never assigned",
    "self.notes = self.pairs": "Chat.notes is a Table, which is never assigned",
    "self.turns = zc.Log()": "a Log is not created or assigned",
    "del self.turns": "also remove its annotation",
    "for turn in self.turns: pass": "write `async for item in self.turns`",
    "self.turns[-1]": "`.last(count)`",
    "self.turns[0] = 1": "it has only append() and trim(keep=…)",
    "await self.turns.get(-1)": "the end of a Log is read with last(count)",
    "await self.turns.slice(-20)": "the end of a Log is read with last(count)",
    "self.turns.trim(keep=-1)": "keep is an int of at least 0",
    "'hi' in self.turns": "keep them in a zc.Table",
    "self.turns == []": "compare len(self.turns)",
    "reversed(self.turns)": "reversed(await self.turns.last(20))",
    "await self.turns": "await one of its methods",
    "copy.deepcopy(self.turns)": "cannot be copied",
    "'a' in self.notes": "await self.notes.contains(key)",
    "if self.notes: pass": "await self.notes.count()",
    "self.notes['a'] += 1": "self.notes[k] = await self.notes.get(k, 0) + 1",
    "dict(self.notes)": "write `async for`",
    "for key, value in self.notes.items(): pass": "write `async for`",
    "await self.notes.items()": "write `async for`",
    "self.pairs.items(prefix='a')": "write prefix=(value,)",
    "self.notes[1.5] = 1": "not float",
    "self.notes['k' * 600] = 1": "has at most 512 bytes",
    "self.turns.append({'f': print})": "Cannot save Chat.turns[…][<key at index 0>]",
    "self.turns.append(bytes(2**20))": "the limit is 1048576",
    "self.turns.append(self.notes)": "Cannot save Chat.turns[…]",
    "self.count = [self.turns]": "Cannot save Chat.count[0]",
    "return self.turns": "<Log Chat.turns> stays in its server",
    "if self.notes.get('b') is None: self.count += 1": "Table.get() reads from the store, and was not awaited",
    "return {'turns': self.turns.last(2)}": "Log.last() reads from the store, and was not awaited",
    "(await self.notes.get('a')).text = 'y'": "a Note that was read from <Table Chat.notes> was changed",
    "(await self.turns.last(2))[0].append(2)": "a list that was read from <Log Chat.turns> was changed",
    "self.turns.extend([[0]] * 500); (await self.turns.slice())[0].clear()": "write it back",
    "(await self.notes.get('a')).text = 'y'; await self.notes.get('a')": "write it back",
    "async for note in self.notes.values(): note.text = 'y'": "write it back",
}
RIGHT = {
    "self.turns.extend([[0]] * 1_200); return len([turn async for turn in self.turns])": 1_201,
    "return self.turns.last(2)": [[1]],
    "return bool(self.turns), len(self.turns)": (True, 1),
    "return [key async for key in self.notes]": ["a"],
    "del self.notes['missing']; return await self.notes.count()": 1,
    "return await self.turns.get(7, 'none')": "none",
    "note = await self.notes.get('a'); note.text = 'y'; self.notes['a'] = note; return note": Note("y"),
    "n = await self.notes.get('a'); n.text = 'y'; self.notes['b'] = n; return await self.notes.get('a')": Note("x"),
    "turns = await self.turns.last(5); turns.append(2); return turns": [[1], 2],
    "item = [1]; self.turns.append(item); item.clear(); return await self.turns.get(1)": [1],
}


def script_of(code: str) -> Any:
    names: dict[str, Any] = {"zc": zc, "copy": copy}
    exec(f"async def script(self):\n{textwrap.indent(code, '    ')}", names)
    return names["script"]


def fill(self: Chat) -> None:
    self.turns.append([1])
    self.notes["a"] = Note("x")


@pytest.mark.parametrize("code", MISTAKES)
async def test_mistake_is_explained_and_saves_nothing(store: SlowStore, code: str) -> None:
    async with running(fill) as chat:
        with pytest.raises(zc.ServerExited) as caught:
            await run(chat, script_of(f"self.turns.append('lost')\n{code}"))
    assert MISTAKES[code] in caught.value.reason.text
    assert await contents() == (0, [[1]], {"a": Note("x")})


@pytest.mark.parametrize("code", RIGHT)
async def test_plausible_use_has_the_plausible_result(store: SlowStore, code: str) -> None:
    async with running(fill) as chat:
        assert await run(chat, script_of(code)) == RIGHT[code]


async def test_value_may_be_changed_before_a_refusal_or_in_a_later_handler(store: SlowStore) -> None:
    async with running(fill):
        pass
    async with running(script_of("self._note = await self.notes.get('a')")) as chat:
        await run(chat, script_of("self._note.text = 'a cache'"))
        with pytest.raises(KeyError):
            await run(chat, script_of("(await self.notes.get('a')).text = 'y'\nraise KeyError"))
        assert await run(chat, lambda self: self.notes.get("a")) == Note("x")


async def test_writes_of_one_handler_are_bounded(store: SlowStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pending_rows, "COMMIT_BYTES_MAX", 10_000)
    async with running() as chat:
        for _ in range(3):
            await run(chat, lambda self: self.turns.extend(range(50)))
        with pytest.raises(zc.ServerExited, match="write them in several messages"):
            await run(chat, lambda self: self.turns.extend(range(150)))


async def test_handle_has_no_rows(store: SlowStore) -> None:
    async with running() as chat:
        with pytest.raises(AttributeError, match="this is a handle"):
            chat.turns.append(1)


async def test_warning_about_a_large_state_names_them(store: SlowStore, caplog: pytest.LogCaptureFixture) -> None:
    async with running(lambda self: setattr(self, "count", "x" * 70_000)):
        assert re.search(r"zc\.Log.*zc\.Table", caplog.text)


lazily = pytest.mark.parametrize("is_lazy", [False, True], ids=["evaluated", "text"])
SERVER = """
class Notes({parent}, durable="test annotations of rows"):
    {body}

    @zc.call
    async def add(self):
        self.items.append(Item(len(self.items)))
        return await self.items.last(2)
"""
ITEM = "@dataclass\nclass Item:\n    number: int\n"
FORMS = {
    "plain": ("", "zc.GenServer", "items: zc.Log[Item]"),
    "imported": ("from zmqcluster import Log", "zc.GenServer", "items: Log[Item]"),
    "quoted": ("", "zc.GenServer", "items: 'zc.Log[Item]'"),
    "alias": ("Items = zc.Log[Item]", "zc.GenServer", "items: Items"),
    "annotated": ("", "zc.GenServer", "items: typing.Annotated[zc.Log[Item], 'text']"),
    "final": ("", "zc.GenServer", "items: typing.Final[zc.Log[Item]]"),
    "parent": ("class Base(zc.GenServer):\n    items: zc.Log[Item]", "Base", "pass"),
    "mixin": ("class Mixin:\n    items: zc.Log[Item]", "Mixin, zc.GenServer", "pass"),
    "durable parent": ("class Base(zc.GenServer, durable='test base'):\n    items: zc.Log[Item]", "Base", "pass"),
}


@lazily
@pytest.mark.parametrize("form", FORMS)
async def test_annotation_makes_a_log_and_declares_its_class(
    store: SlowStore, release: Releases, form: str, is_lazy: bool
) -> None:
    before, parent, body = FORMS[form]
    program = release(ITEM + before + SERVER.format(parent=parent, body=body), is_lazy=is_lazy)
    for expected in ([0], [0, 1]):
        notes = await program.Notes.start(name="n")
        assert [item.number for item in await notes.add()] == expected
        await zc.stop(notes)


WRONG_BODIES = {
    "items: zc.Log[Item] = zc.Log()": "without a default",
    "items: zc.Log[Item] = []": "begins empty: remove its default",
    "items: zc.Log[Item] = field(default_factory=zc.Log)": "begins empty: remove its default",
    "items: list[zc.Log[Item]] = []": "inside another type",
    "items: zc.Log[Item] | None = None": "inside another type",
    "items: zc.Table[str, zc.Log[Item]]": "inside another type",
    "start: zc.Log[Item]": "has the name of a method",
}


@lazily
@pytest.mark.parametrize("body", WRONG_BODIES)
def test_wrong_declaration_fails_at_the_definition(release: Releases, body: str, is_lazy: bool) -> None:
    with pytest.raises(zc.ClusterError, match=WRONG_BODIES[body]):
        release(ITEM + SERVER.format(parent="zc.GenServer", body=body), is_lazy=is_lazy)


async def test_log_that_only_type_checkers_import_is_explained(store: SlowStore, release: Releases) -> None:
    program = release(SERVER.format(parent="zc.GenServer", body="items: Log[int]"), is_lazy=True)
    with pytest.raises(zc.ClusterError, match="outside of `if TYPE_CHECKING`"):
        await program.Notes.start(name="n")


async def test_log_of_a_class_that_is_not_durable_is_explained(node: zc.Node) -> None:
    class Forgetful(zc.GenServer):
        turns: zc.Log[str]

        def init(self) -> None:
            self.turns.append("hi")

    with pytest.raises(zc.ClusterError, match="Forgetful is not durable"):
        await Forgetful.start()
