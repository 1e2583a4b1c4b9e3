"""Releases of a class that add, fill, rename or drop a Log or a Table lose nothing that they do not delete."""

import asyncio
import textwrap
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.program_releases import Releases
from tests.support.program_releases import release as release
from tests.unit.durable.rows.scripted import row_count
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.durable.state import fields

SERVER = """
{before}
class Shop(zc.GenServer, durable="test versions of rows"):
    version = {version}
    count: int = 0
    {attributes}

    async def code_change(self, old_version, extra):
{change}

    @zc.call
    async def run(self, code):
        result = eval(code, globals(), {{"self": self}})
        return await result if hasattr(result, "send") else result
"""
PLAIN = "turns: list[str] = []; notes: dict[str, int] = {}"
ROWS = "turns: zc.Log[str]; notes: zc.Table[str, int]"
FILL = "self.turns.extend('ab'), self.notes.update({'k': 1})"
MOVE = "self.turns.extend(self.turns.take_old_value()); self.notes.update(self.notes.take_old_value())"


def source(attributes: str, version: int = 1, change: str = "pass", before: str = "") -> str:
    return SERVER.format(attributes=attributes, version=version, change=textwrap.indent(change, " " * 8), before=before)


async def run(program: Any, *codes: str) -> list[Any]:
    shop = await program.Shop.start(name="s")
    results = [await shop.run(code) for code in codes]
    await asyncio.sleep(1)
    await zc.stop(shop)
    return results


async def check_filled(program: Any) -> None:
    assert await run(program, "self.turns.slice()", "self.notes.get('k')") == [["a", "b"], 1]


@pytest.mark.parametrize("kind", ["@dataclass\nclass Item:", "class Item(BaseModel):"])
async def test_fields_of_an_item_are_found_by_name(store: SlowStore, release: Releases, kind: str) -> None:
    first = release(source("items: zc.Log[Item]", before=f"{kind}\n    payer: str\n    payee: str"))
    await run(first, "self.items.append(Item(payer='ada', payee='bob'))")
    second = release(source("items: zc.Log[Item]", before=f"{kind}\n    payee: str\n    payer: str\n    fee: int = 3"))
    assert await run(second, "self.items.get(0)") == [second.Item(payer="ada", payee="bob", fee=3)]
    third = release(source("items: zc.Log[Item]", before=f"{kind}\n    needed: int"))
    with pytest.raises(zc.ServerExited, match=r"in a row of Shop\.items of 's', which stays as it is"):
        await run(third, "self.items.get(0)")


async def test_list_and_dict_move_under_the_same_names(store: SlowStore, release: Releases) -> None:
    await run(release(source(PLAIN)), FILL)
    program = release(source(ROWS, 2, MOVE))
    await check_filled(program)
    await check_filled(program)
    assert (store.commits_count, row_count(store)) == (2, 3)


async def test_list_moves_to_another_name(store: SlowStore, release: Releases) -> None:
    await run(release(source("old: list[str] = []")), "self.old.extend('ab')")
    await check_filled(release(source(ROWS, 2, "self.turns.extend(self.old); self.notes['k'] = 1")))
    assert b"old" not in next(iter(store.rows.values()))[1].state


@pytest.mark.parametrize(
    ("version", "change", "problem"),
    [
        (1, MOVE, r"write self\.turns\.extend\(self\.turns\.take_old_value\(\)\)"),
        (2, "pass", "was saved as a plain attribute"),
        (2, "self.turns.extend(self.turns.take_old_value()); self.notes['x'] = 1", r"Shop\.notes of 's'"),
        (2, "self.turns = zc.Log(self.turns)", "take_old_value"),
        (2, f"{MOVE}; await zc.saved()", "half of a code_change"),
        (2, f"{MOVE}; 1 / 0", "division"),
    ],
)
async def test_incomplete_move_refuses_to_start_and_loses_nothing(
    store: SlowStore, release: Releases, version: int, change: str, problem: str
) -> None:
    await run(release(source(PLAIN)), FILL)
    with pytest.raises(zc.ClusterError, match=problem):
        await run(release(source(ROWS, version, change)))
    assert (store.commits_count, row_count(store)) == (1, 0)
    await check_filled(release(source(ROWS, 2, MOVE)))


async def test_list_of_a_class_that_is_gone_is_not_taken_for_empty(store: SlowStore, release: Releases) -> None:
    first = release(source("turns: list[Item] = []", before="@dataclass\nclass Item:\n    number: int"))
    await run(first, "self.turns.append(Item(1))")
    with pytest.raises(zc.ClusterError, match="unknown tag"):
        await run(release(source(ROWS, 2, MOVE)))
    assert store.commits_count == 1


async def test_code_change_reads_and_rewrites_rows(store: SlowStore, release: Releases) -> None:
    await run(release(source(ROWS)), "self.notes.update({str(key): key for key in range(600)})")
    program = release(source(ROWS, 2, "async for key, value in self.notes.items():\n    self.notes[key] = value * 100"))
    assert await run(program, "self.notes.get('599')", "self.notes.count()") == [59_900, 600]


async def test_undeclared_rows_are_kept_and_logged(
    store: SlowStore, release: Releases, caplog: pytest.LogCaptureFixture
) -> None:
    await run(release(source(ROWS)), FILL)
    await run(release(source("", 2, "self.count = len(self.turns)")), "setattr(self, 'count', 7)")
    assert "has the saved attribute 'turns', which Shop does not know" in caplog.text
    await check_filled(release(source(ROWS, 2)))


@pytest.mark.parametrize("fill", [FILL, "setattr(self, 'count', 1)"], ids=["filled", "never written"])
async def test_code_change_drops_them_and_their_names_can_be_used_again(
    store: SlowStore, release: Releases, fill: str
) -> None:
    await run(release(source(ROWS)), fill)
    await run(release(source("", 2, "del self.turns, self.notes")))
    assert row_count(store) == 0
    assert await run(release(source(ROWS, 2)), "len(self.turns)", "self.notes.count()") == [0, 0]


async def test_code_change_renames_them(store: SlowStore, release: Releases) -> None:
    await run(release(source(ROWS)), FILL)
    await run(
        release(source("said: zc.Log[str]; known: zc.Table", 2, "self.said = self.turns; self.known = self.notes"))
    )
    program = release(source(f"said: zc.Log[str]; known: zc.Table; {ROWS}", 2))
    found = await run(
        program, "self.turns.append('x')", "self.said.slice()", "self.known.count()", "self.notes.count()"
    )
    assert found == [0, ["a", "b"], 1, 0]


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("attributes", ["turns: list[str] = []", "turns: zc.Table[int, str]"])
async def test_log_is_not_replaced_silently(store: SlowStore, release: Releases, attributes: str, version: int) -> None:
    await run(release(source(ROWS)), FILL)
    with pytest.raises(zc.ClusterError, match=r"Shop\.turns of 's' was saved as a Log"):
        await run(release(source(attributes, version)))
    program = release(source("turns: list[str] = []", 2, "self.turns = await self.turns.slice(); del self.notes"))
    assert await run(program, "self.turns") == [["a", "b"]]
    assert row_count(store) == 0


async def test_running_server_changes_its_code_completely_or_not_at_all(store: SlowStore, release: Releases) -> None:
    shop = await release(source(PLAIN)).Shop.start(name="s")
    await shop.run(FILL)

    async def change_to(module: str, change: str) -> Any:
        del fields._classes["test versions of rows"]
        program = release.add(source(ROWS, 2, change), module)
        await zc.sys.suspend(shop)
        try:
            await zc.sys.change_code(shop, f"{program.__name__}:Shop")
        finally:
            await zc.sys.resume(shop)
        return program

    for module, change in {"raises": f"{MOVE}; 1 / 0", "forgets": "self.turns.append('x')"}.items():
        with pytest.raises(zc.CallbackFailed):
            await change_to(module, change)
        assert await shop.run("self.turns") == ["a", "b"]
        assert (store.commits_count, row_count(store)) == (1, 0)
    program = await change_to("moves", MOVE)
    await zc.stop(shop)
    await check_filled(program)
