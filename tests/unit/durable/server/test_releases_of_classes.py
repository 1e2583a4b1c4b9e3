"""A state that one release of a program has saved is loaded by the next, whose classes differ."""

from typing import Any

import pytest

import zmqcluster as zc
from tests.support.program_releases import Releases
from tests.support.program_releases import release as release
from tests.unit.durable.slow_store import SlowStore
from zmqcluster.native.codec import encode as without_names
from zmqcluster.native.codec import split_parts
from zmqcluster.native.notes import Undecoded
from zmqcluster.stores.store import Change, Key

KEY = Key("test releases", "ada")
ACCOUNT = """
class Account(zc.GenServer, durable="test releases"):
    last: Entry | None = None
    count: int = 0

    @zc.call
    def put(self, entry: Entry) -> Entry:
        self.last, self.count = entry, self.count + 1
        return entry

    @zc.call
    def touch(self) -> Entry | None:
        self.count += 1
        return self.last

    @zc.call
    def read(self) -> Entry | None:
        return self.last
"""
FROZEN = "@zc.message(tag='test entry')\n@dataclass(frozen=True)\nclass Entry:"
KINDS = {"message": FROZEN, "dataclass": "@dataclass\nclass Entry:", "model": "class Entry(BaseModel):"}
kinds = pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)


def source(kind: str, *fields: str) -> str:
    return kind + "".join(f"\n    {each}" for each in fields) + ACCOUNT


async def run(program: Any, method: str, *arguments: object, once: str | None = None) -> Any:
    account = await program.Account.start(name="ada")
    try:
        bound = getattr(account, method)
        return await (bound if once is None else bound.once(once))(*arguments)
    finally:
        await zc.stop(account)


async def save(store: SlowStore, state: bytes) -> None:
    (before,) = await store.load([KEY])
    assert await store.save([Change(KEY, "an older node", before.revision, 1, state)]) == [True]


def state_of(store: SlowStore) -> bytes:
    return store.rows[KEY][1].state or b""


@kinds
async def test_fields_are_found_by_name_also_in_a_kept_reply(store: SlowStore, release: Releases, kind: str) -> None:
    first = release(source(kind, "payer: str", "payee: str"))
    await run(first, "put", first.Entry(payer="ada", payee="bob"), once="k")
    saved = store.rows[KEY]
    second = release(source(kind, "payee: str", "payer: str", "note: str = 'none'"))
    read = await run(second, "read")
    assert store.rows[KEY] == saved  # a read is no write
    for entry in (read, await run(second, "put", second.Entry(payer="ada", payee="bob"), once="k")):
        assert (entry.payer, entry.payee, entry.note) == ("ada", "bob", "none")


@kinds
async def test_field_of_a_later_release_survives_a_rollback(
    store: SlowStore, release: Releases, kind: str, caplog: pytest.LogCaptureFixture
) -> None:
    later = "class Coin(enum.Enum):\n    AED = 1\n" + source(kind, "cents: int", "coin: Coin | None = None")
    program = release(later)
    await run(program, "put", program.Entry(cents=5, coin=program.Coin.AED))
    assert (await run(release(source(kind, "cents: int")), "touch")).cents == 5
    assert "Entry has no field 'coin'" in caplog.text
    program = release(later)
    assert (await run(program, "read")).coin is program.Coin.AED


async def test_random_default_of_a_new_field_is_saved(store: SlowStore, release: Releases) -> None:
    program = release(source(FROZEN, "cents: int"))
    await run(program, "put", program.Entry(5))
    program = release(source(FROZEN, "cents: int", "id: UUID = field(default_factory=uuid4)"))
    assert await run(program, "read") == await run(program, "read")


async def test_attribute_that_a_new_post_init_derives_is_there(store: SlowStore, release: Releases) -> None:
    program = release(source(KINDS["dataclass"], "cents: int"))
    await run(program, "put", program.Entry(5))
    hooks = ("def __post_init__(self): self.derive()", "def derive(self): self.text = f'{self.cents} ct'")
    assert (await run(release(source(KINDS["dataclass"], "cents: int", *hooks)), "read")).text == "5 ct"


@kinds
@pytest.mark.parametrize(
    ("member", "more", "problem"),
    [("OPEN", "fee: int", r"Entry\.fee is missing"), ("NEW", "", r"Status' has no member 'OPEN', in Entry\.status")],
)
async def test_edit_that_cannot_load_names_class_field_and_worker(
    store: SlowStore, release: Releases, kind: str, member: str, more: str, problem: str
) -> None:
    program = release("class Status(enum.Enum):\n    OPEN = 1\n" + source(kind, "status: Status"))
    await run(program, "put", program.Entry(status=program.Status.OPEN))
    saved = store.rows[KEY]
    program = release(f"class Status(enum.Enum):\n    {member} = 1\n" + source(kind, "status: Status", more))
    with pytest.raises(zc.StartFailed, match=rf"{problem}.*, in Account\.last of test releases 'ada'"):
        await run(program, "read")
    assert store.rows[KEY] == saved


async def test_state_without_names_is_read_by_position_and_not_written(store: SlowStore, release: Releases) -> None:
    hook = "def __post_init__(self): object.__setattr__(self, 'cents', self.cents * 100)"
    old = without_names({"last": release(source(FROZEN, "cents: int")).Entry(150), "count": 1})
    await save(store, old)
    entry = await run(release(source(FROZEN, "cents: int", "note: str = ''", hook)), "read")
    assert (entry.cents, entry.note, state_of(store)) == (150, "", old)


async def test_higher_version_gives_a_state_its_names(store: SlowStore, release: Releases) -> None:
    version = "    version: ClassVar = 2\n"
    program = release(source(FROZEN, "payer: str", "payee: str") + version)
    await save(store, without_names({"last": program.Entry("ada", "bob"), "count": 1}))
    await run(program, "read")
    assert (await run(release(source(FROZEN, "payee: str", "payer: str") + version), "read")).payer == "ada"


async def test_new_field_before_others_without_names_is_refused(store: SlowStore, release: Releases) -> None:
    entry = release(source(FROZEN, "cents: int", "note: str")).Entry(1, "a")
    await save(store, without_names({"last": entry, "count": 1}))
    with pytest.raises(zc.StartFailed, match=r"Entry\.fee would be a str: .* new fields must be the last"):
        await run(release(source(FROZEN, "cents: int", "fee: int = 0", "note: str = ''")), "read")


async def test_entry_that_an_older_node_has_changed_ignores_its_notes(store: SlowStore, release: Releases) -> None:
    program = release(source(FROZEN, "cents: int", "memo: str = field(default='', compare=False)"))
    await run(program, "put", program.Entry(1, "of the first"))
    assert b"\x0f\x01" not in state_of(store)  # no note that an older node would fail to read
    parts = split_parts(state_of(store))
    entries = {zc.decode(name): Undecoded(content) for name, content in zip(parts[::2], parts[1::2], strict=True)}
    await save(store, zc.encode({**entries, "count": 7}))
    assert (await run(program, "read")).memo == "of the first"
    await save(store, zc.encode({**entries, "last": program.Entry(2)}))
    assert vars(await run(program, "read")) == {"cents": 2, "memo": ""}


async def test_kept_reply_whose_class_is_gone_is_refused_and_does_not_run(store: SlowStore, release: Releases) -> None:
    program = release(source(KINDS["model"], "cents: int"))
    await run(program, "put", program.Entry(cents=1), once="k")
    await run(program, "put", None)
    program = release("Entry = int" + ACCOUNT)
    with pytest.raises(zc.DecodeError, match="unknown tag"):
        await run(program, "put", 5, once="k")
    assert await run(program, "touch") is None


async def test_damaged_attribute_is_named(store: SlowStore, release: Releases) -> None:
    await save(store, zc.encode({"last": None, "count": "ab"}).replace(b"ab", b"\xff\xff"))
    with pytest.raises(zc.StartFailed, match=r"not UTF-8, in Account\.count"):
        await run(release("Entry = int" + ACCOUNT), "read")


DONOR = """
class Account(zc.GenServer, durable="test releases"):
    @zc.call
    def touch(self, **attributes: Any) -> dict[str, Any]:
        vars(self).update(attributes, count=self.count + 1)
        return dict(vars(self))
    count: int = 0
"""


@pytest.mark.parametrize(
    "more",
    ["version: ClassVar = 2", "version: ClassVar = 2\n    def code_change(self, old, extra): self.count = 0"],
    ids=["no code_change", "code_change forgets it"],
)
async def test_attribute_that_no_code_has_seen_is_kept_and_named(
    store: SlowStore, release: Releases, more: str, caplog: pytest.LogCaptureFixture
) -> None:
    await save(store, zc.encode({"count": 0, "total": 100}))
    program = release(f"{DONOR}    given: int = 0\n    {more}\n")
    assert await run(program, "touch") == {"count": 1, "given": 0}
    await run(program, "touch")
    assert zc.decode(state_of(store))["total"] == 100
    assert caplog.text.count("'ada' has the saved attribute 'total', which Account does not know") == 1


@pytest.mark.parametrize(
    ("value", "declared"),
    [(100, "int = 0"), (100, "float | None = None"), (["a"], "list[str] = []"), ({"a": 1}, "Any = None")],
)
async def test_renamed_attribute_stops_the_start_until_it_is_declared_again(
    store: SlowStore, release: Releases, value: object, declared: str
) -> None:
    await save(store, zc.encode({"count": 0, "total": value}))
    saved = store.rows[KEY]
    with pytest.raises(zc.StartFailed, match=r"no saved 'given', but has 'total'.*code_change.*declare 'total' again"):
        await run(release(f"{DONOR}    given: {declared}\n"), "touch")
    assert store.rows[KEY] == saved
    assert (await run(release(f"{DONOR}    given: {declared}\n    total: Any = None\n"), "touch"))["total"] == value


@pytest.mark.parametrize(
    ("value", "declared"),
    [(100, "str = ''"), ("5", "int = 0"), ([1], "list[str] = []"), ("abcd", "bytes = b''"), (7, "int = 7")],
)
async def test_new_attribute_starts_beside_an_old_one_of_another_type_or_with_its_default(
    store: SlowStore, release: Releases, value: object, declared: str
) -> None:
    await save(store, zc.encode({"count": 0, "total": value}))
    assert (await run(release(f"{DONOR}    given: {declared}\n"), "touch"))["count"] == 1
    assert zc.decode(state_of(store))["total"] == value


@kinds
async def test_renamed_attribute_with_an_object_is_noticed(store: SlowStore, release: Releases, kind: str) -> None:
    program = release(source(kind, "cents: int"))
    await run(program, "put", program.Entry(cents=5))
    with pytest.raises(zc.StartFailed, match="no saved 'latest', but has 'last'"):
        await run(release(source(kind, "cents: int").replace("last", "latest")), "read")


async def test_renamed_log_is_noticed(node: zc.Node, release: Releases) -> None:
    await run(release(f"{DONOR}    gifts: zc.Log[int]\n"), "touch")
    with pytest.raises(zc.StartFailed, match="no saved 'donations', but has 'gifts'"):
        await run(release(f"{DONOR}    donations: zc.Log[int]\n"), "touch")
    assert await run(release(f"{DONOR}    donations: zc.Table[int, int]\n"), "touch") == {"count": 2}


async def test_releases_that_only_add_attributes_take_turns(store: SlowStore, release: Releases) -> None:
    added = ["", "    given: int = 0\n", "    given: int = 0\n    taken: int = 0\n"]
    for count, number in enumerate([0, 1, 0, 2, 1, 0, 2], start=1):
        values = dict.fromkeys(["given", "taken"][:number], count)
        account = await release(DONOR + added[number]).Account.start(name="ada")
        assert await account.touch(**values) == {"count": count, **values}
        await zc.stop(account)


@pytest.mark.parametrize("change", ["self.given = self.total", "del self.total"])
async def test_attribute_is_removed_as_the_warning_advises(
    store: SlowStore, release: Releases, change: str, caplog: pytest.LogCaptureFixture
) -> None:
    await save(store, zc.encode({"count": 0, "total": 100}))
    more = f"    given: int = 0\n    version: ClassVar = 2\n    def code_change(self, old, extra): {change}\n"
    await run(release(DONOR + more), "touch")
    assert zc.decode(state_of(store)) == {"count": 1, "given": 0 if "del" in change else 100}
    assert caplog.text == ""


async def test_attribute_of_a_class_that_this_release_lacks_is_kept(store: SlowStore, release: Releases) -> None:
    later = source(KINDS["model"], "cents: int")
    program = release(later)
    await run(program, "put", program.Entry(cents=5))
    assert await run(release(DONOR), "touch") == {"count": 2}
    assert (await run(release(later), "read")).cents == 5
