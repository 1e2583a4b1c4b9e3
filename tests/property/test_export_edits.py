"""Export, edit, import: the store then exports the edited file, or the import has refused it and saved nothing."""

import asyncio
import copy
import io
import json
import tempfile
from contextlib import redirect_stdout
from decimal import Decimal
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

import zmqcluster as zc
from tests.support.durable.accounts import Entry
from tests.support.running import run
from zmqcluster.stores.memory import MemoryStore
from zmqcluster.tools.commands.workers.states import export_states, import_states

KIND = "edited"
TEXTS = st.sampled_from(["", "19 EUR", "{name} pays 19", "{1, 2}", "frozenset({1, 2})", "it's", "\u2028\x1b", "NaN"])
PLAIN = st.none() | st.booleans() | st.integers(0, 2) | st.sampled_from([0.0, -0.0, 1.0, 2**70]) | TEXTS
KEYS = TEXTS | st.integers(0, 1) | st.tuples(TEXTS) | st.frozensets(st.sampled_from(["ab", "cd"]))
OTHERS = st.sampled_from([Decimal("1.90"), b"{19}", float("nan"), {"ab", "19"}, Entry(Decimal(19), "{19}")])
VALUES = st.recursive(
    PLAIN | OTHERS, lambda parts: st.lists(parts) | st.tuples(parts) | st.dictionaries(KEYS, parts), max_leaves=4
)
PARTS = ("alarm", "rows", "letter", "job")


class Edited(zc.GenServer, durable=KIND):
    first: object = None
    second: object = None

    @zc.call
    def fill(self, first: object, second: object, parts: set[str]) -> None:
        self.first, self.second = first, [second]
        if "alarm" in parts:
            zc.set_alarm("later", 10**10)
        if "letter" in parts:
            plain["ada"].fill.on_commit.after(10**10)(first, second=second, parts=None)
        if "job" in parts:
            self.work.start(bytes(1_000))

    @zc.job
    async def work(edited, _: bytes) -> None:
        await zc.sleep("wait", 10**10)


class WithRows(Edited, durable=f"{KIND} with rows"):
    log: zc.Log[object]
    table: zc.Table[tuple[str, int], object]

    @zc.call
    def write(self, value: object) -> None:
        self.log.append(value)
        self.table["{19}", 1] = value


plain, with_rows = zc.Workers(Edited), zc.Workers(WithRows)


async def fill(first, second, parts):
    await zc.Supervisor.start([plain, with_rows])
    await (with_rows if "rows" in parts else plain)["ada"].fill(first, second, parts)
    if "rows" in parts:
        await with_rows["ada"].write(first)
    await asyncio.sleep(1)


def export(store, is_whole):
    with redirect_stdout(io.StringIO()) as output:
        for kind in sorted({key.kind for key in store.rows} | {each.to.kind for each in store.mail_table.letters()}):
            if not kind.startswith("zc."):
                asyncio.run(export_states(store, kind, None, is_whole))
    return [json.loads(line) for line in output.getvalue().split("\n") if line]


def imported(lines):
    """Return a new store with these lines; None if they are refused."""
    store = MemoryStore()
    with tempfile.TemporaryDirectory() as folder:
        (file := Path(folder, "export.jsonl")).write_text("\n".join(map(json.dumps, lines)))
        try:
            assert asyncio.run(import_states(store, file)) == 0
        except zc.ConfigError:
            assert not store.rows and not store.mail_table.letters()
            return None
    return store


def readable(lines):
    """Return what a person reads in an export, in a form that tells 1 from 1.0 and from true."""
    lines = [{name: value for name, value in line.items() if not name.startswith("encoded")} for line in lines]
    for line in lines:
        line.get("message", {}).pop("id", None)
    return sorted(json.dumps(line, sort_keys=True) for line in lines if len(line) > 2)


def places(holder):
    for key in range(len(holder)) if isinstance(holder, list) else holder:
        yield holder, key
        if isinstance(holder[key], list | dict):
            yield from places(holder[key])


def edits_of(holder, key):
    """Iterate over changed copies of a list or a dict."""
    value = holder[key]
    others = [None, True, False, 0, 1, 0.0, -0.0, 1.0, "1", [], {}, [value]]
    if isinstance(value, str):
        others += [value + "x", value.replace("19", "91"), value.replace("ab", "ba"), value.replace("delay", "park")]
    for other in others:
        changed = copy.copy(holder)
        changed[key] = other
        yield changed
    changed = copy.copy(holder)
    del changed[key]
    yield changed
    if isinstance(holder, dict):
        yield holder | {"new": 5}
        yield {name.replace("19", "91").replace("ab", "ba"): each for name, each in holder.items()}
    else:
        yield [*holder, 5]


@settings(max_examples=100)
@given(VALUES, VALUES, st.sets(st.sampled_from(PARTS)), st.randoms(use_true_random=False))
def test_an_edit_is_applied_or_refused(first, second, parts, random):
    run(fill, first, second, parts, store=(store := MemoryStore()))
    is_whole = bool(parts & {"rows", "letter", "job"}) or random.random() < 0.3
    lines = export(store, is_whole)
    assert readable(export(imported(lines), is_whole)) == readable(lines)
    for _ in range(5):
        edited = copy.deepcopy(lines)
        line = random.choice(edited)
        fields = {name: line[name] for name in line.keys() & {"state", "message", "jobs", "end"}}
        row = [(line, name) for name in ("attribute", "key", "value") if name in line]
        inner = [place for _, part in sorted(fields.items()) for place in places(part)]
        inner += [place for _, name in row if isinstance(line[name], list | dict) for place in places(line[name])]
        if row or inner:
            holder, key = random.choice(row + inner)
            changed = random.choice([*edits_of(holder, key)])
            holder.clear()
            holder.update(changed) if isinstance(holder, dict) else holder.extend(changed)
            if (new := imported(edited)) is not None:
                assert readable(export(new, is_whole)) == readable(edited)


def exported_line(first, *parts):
    run(fill, first, Decimal(1), set(parts), store=(store := MemoryStore()))
    return export(store, False)[0]


@pytest.mark.parametrize("parts", [(), ("alarm",)])
@pytest.mark.parametrize(
    ("before", "after"),
    [("{name} pays 19", "{name} pays 91"), (1, True), (1, 1.0), (0.0, -0.0), ({"a": 1, "b": 2}, {"b": 2, "a": 1})],
)
def test_a_plain_attribute_is_edited_beside_values_that_json_lacks(before, after, parts):
    line = exported_line(before, *parts)
    line["state"]["first"] = after
    (saved,) = [saved.state for key, (_, saved) in imported([line]).rows.items() if key.kind == KIND]
    assert [repr(zc.decode(saved)[name]) for name in ("first", "second")] == [repr(after), "[Decimal('1')]"]


@pytest.mark.parametrize(
    ("value", "text", "is_edit"),
    [
        ({"a, b", "}'"}, """{"}'", 'a, b'}""", False),
        ({"a, b", "}'"}, """{'a, b', "}'"}""", False),
        ({(1, frozenset({2, 3})), 4}, "{(1, frozenset({3, 2})), 4}", False),
        ({frozenset({1, 2}): 0}, {"frozenset({2, 1})": 0}, False),
        ({"frozenset({1, 2})": b""}, {"frozenset({2, 1})": "b''"}, True),
        ({19, 20}, "{91, 20}", True),
        ({(1, 2)}, "{(2, 1)}", True),
        ({"a, b"}, "{'b, a'}", True),
        (b"{1, 2}", "b'{2, 1}'", True),
        (("{1, 2}",), ["{2, 1}"], True),
    ],
)
def test_only_the_order_of_a_set_is_no_edit(value, text, is_edit):
    line = exported_line(value)
    line["state"]["first"] = text
    assert (imported([line]) is None) == is_edit
