"""Classes as programs have them: a value arrives equal, and its validation does not run again."""

from __future__ import annotations

import re
import threading
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import InitVar, dataclass, field
from datetime import UTC, date, datetime, time, timedelta
from enum import Enum, Flag, IntEnum, IntFlag, StrEnum, auto
from fractions import Fraction
from functools import cached_property
from ipaddress import IPv4Address, IPv6Network
from pathlib import PurePosixPath
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, Self, TypeVar, get_origin
from zoneinfo import ZoneInfo

import freezegun
import pydantic
import pytest
from pydantic import BaseModel, ConfigDict, Field, FutureDatetime, HttpUrl, PrivateAttr, RootModel, SecretStr
from pydantic.alias_generators import to_camel
from pydantic_core import Url
from sqlalchemy.ext.declarative import DeferredReflection
from sqlalchemy.orm import DeclarativeBase, Mapped, MappedAsDataclass, mapped_column
from typing_extensions import TypedDict

import zmqcluster as zc
from tests import reference
from zmqcluster.durable.state.state_format import decode_state, encode_state
from zmqcluster.native import codec as compiled
from zmqcluster.native.notes import DETAIL, warn_once
from zmqcluster.native.shapes.library_shape import library_shape
from zmqcluster.network.protocol.replication.keys import encode_key

T = TypeVar("T")
BERLIN = ZoneInfo("Europe/Berlin")
runs: Counter[str] = Counter()


class Status(StrEnum):
    OPEN = auto()


class Level(IntEnum):
    LOW = 1


class Right(Flag):
    READ = auto()
    WRITE = auto()
    RUN = auto()
    BOTH = READ | WRITE


class Mode(IntFlag):
    OWNER = 4


class Address(BaseModel):
    model_config = ConfigDict(alias_generator=to_camel, validate_assignment=True)
    zip_code: str
    country: str = "DE"


class Price(BaseModel):
    cents: int

    @pydantic.field_validator("cents", mode="before")
    @classmethod
    def from_euros(cls, euros: float) -> int:
        runs["Price"] += 1
        return round(euros * 100)


class Card(BaseModel):
    kind: Literal["card"] = "card"
    number: SecretStr


class Cash(BaseModel):
    kind: Literal["cash"] = "cash"


class Customer(BaseModel, extra="allow"):
    address: Address | None = None
    site: HttpUrl | None = None
    database: pydantic.PostgresDsn | None = None
    pays: Annotated[Card | Cash, Field(discriminator="kind")] = Cash()
    hidden: str = Field("", exclude=True)
    friends: list[Customer] = []
    _visits: int = PrivateAttr(0)
    _lock: Any = PrivateAttr(default_factory=lambda: None)

    @pydantic.computed_field  # type: ignore[prop-decorator]
    @cached_property
    def label(self) -> str:
        return "a customer"


class Vip(Customer):
    level: Level = Level.LOW


class Booking(BaseModel):
    at: FutureDatetime
    word: str = "a+"
    _pattern: re.Pattern[str]

    @pydantic.model_validator(mode="after")
    def compile(self) -> Self:
        self._pattern = re.compile(self.word)
        return self


class Page(BaseModel, Generic[T]):  # noqa: UP046
    items: list[T]


class Tags(RootModel[list[str]]):
    pass


class Host(BaseModel):
    address: IPv4Address
    network: IPv6Network
    folder: PurePosixPath
    zone: ZoneInfo
    share: Fraction


@dataclass(slots=True, kw_only=True)
class Line:
    euros: InitVar[float]
    cents: int = field(init=False)
    tags: list[str] = field(default_factory=list)

    def __post_init__(self, euros: float) -> None:
        runs["Line"] += 1
        self.cents = round(euros * 100)
        self.tags.append("made")


@dataclass(frozen=True)
class Fee:
    cents: int
    memo: str = field(default="", compare=False)

    def __post_init__(self) -> None:
        runs["Fee"] += 1
        object.__setattr__(self, "cents", self.cents * 100)
        object.__setattr__(self, "text", f"{self.cents} ct")

    @cached_property
    def double(self) -> int:
        return 2 * self.cents


@dataclass
class Guarded:
    names: list[str]

    def __post_init__(self) -> None:
        self.names.append("guard")
        self.lock = threading.Lock()


@dataclass
class Tree:
    children: list[Tree] = field(default_factory=list)
    parent: Tree | None = field(default=None, compare=False, repr=False)


@dataclass
class Box(Generic[T]):  # noqa: UP046
    content: T


@pydantic.dataclasses.dataclass
class Checked:
    count: int = Field(gt=0)
    name: str = Field(default="x")


@dataclass
class Declined(Exception):
    cents: int


class Point(NamedTuple):
    x: int
    status: Status = Status.OPEN


class Unit(Enum):
    METRE = "m"


class Row(TypedDict):
    unit: Unit


@dataclass(frozen=True)
class Inner:
    number: int


Wrapped = NewType("Wrapped", Inner)


class Shop(zc.GenServer):
    @zc.call
    def take(self, a: Customer, b: Price | Booking, c: Page[Host], d: Tags, e: Line, f: Fee) -> Box[Point]: ...

    @zc.cast
    def give(self, a: Guarded, b: Tree, c: Checked, d: Declined, e: Row, f: Right, g: Mode, h: Wrapped) -> None: ...


def customer() -> Customer:
    made = Customer.model_validate(
        {
            "address": {"zipCode": "10115"},
            "site": "https://example.org/a?b=1",
            "database": "postgresql://ada:word@one:1,two:2/shop",
            "pays": {"kind": "card", "number": "4111"},
            "hidden": "not dumped",
            "friends": [Vip(), {}],
            "nickname": "ada",
        }
    )
    made._visits = 3
    return made


HOST = {"address": "10.0.0.1", "network": "fd00::/64", "folder": "/srv", "zone": "Asia/Dubai", "share": "1/3"}
EXAMPLES = [
    customer(),
    Customer(**{"#unset": 1, ".x": 2}),
    Price(cents=1.5),  # type: ignore[arg-type]
    Page[Host].model_validate({"items": [HOST]}),
    Page(items=[1]),
    Tags(["a"]),
    Line(euros=1.5),
    Fee(2, "memo"),
    Box[Point](Point(1)),
    Checked(1),
    Declined(5),
    {"unit": Unit.METRE},
    Inner(1),
    [Right.BOTH, Right.READ | Right.RUN, Right(0), ~Right.READ, Mode(5), Mode(8), Mode(0)],
    [deque([1, Point(2)], 3), Counter("aab"), OrderedDict(b=1, a=2), defaultdict(list, a=[1]), defaultdict(Tree)],
    [datetime(2027, 10, 31, 2, 30, fold=1, tzinfo=BERLIN), time(8, tzinfo=BERLIN)],
]


def copied(codec: Any, value: T) -> T:  # noqa: UP047
    return codec.decode(codec.encode(value))  # type: ignore[no-any-return]


@pytest.mark.parametrize("value", EXAMPLES, ids=lambda value: type(value).__name__)
def test_value_arrives_equal_and_is_not_validated_again(codec: Any, value: object) -> None:
    before = runs.copy()
    arrived = copied(codec, value)
    assert (arrived, type(arrived), repr(arrived)) == (value, type(value), repr(value))
    assert runs == before
    assert codec.encode(arrived) == codec.encode(value) == reference.encode(value)


@pytest.mark.parametrize("value", EXAMPLES, ids=lambda value: type(value).__name__)
def test_state_comes_back_equal_and_is_saved_as_the_same_bytes(value: object) -> None:
    saved = encode_state({"value": value})
    assert decode_state(saved) == {"value": value}
    assert encode_state(decode_state(saved)) == saved


def test_model_keeps_what_was_set_and_what_is_private(codec: Any) -> None:
    sent = customer()
    arrived = copied(codec, sent)
    assert arrived.model_dump_json(exclude_unset=True, by_alias=True) == sent.model_dump_json(
        exclude_unset=True, by_alias=True
    )
    assert (arrived._visits, arrived.model_extra, arrived.hidden) == (3, {"nickname": "ada"}, "not dumped")
    assert arrived.model_fields_set == sent.model_fields_set and type(arrived.friends[0]) is Vip
    assert isinstance(arrived.pays, Card) and arrived.pays.number.get_secret_value() == "4111"
    assert arrived.site is not None and arrived.site.host == "example.org"


def test_copy_shares_nothing_and_is_still_validated_when_it_is_changed(codec: Any) -> None:
    sent = customer()
    arrived = copied(codec, sent)
    assert arrived.address is not None
    arrived.address.country = "AE"
    arrived.friends.clear()
    assert sent == customer()
    with pytest.raises(pydantic.ValidationError):
        arrived.address.country = 7  # type: ignore[assignment]


def test_reading_a_cached_property_does_not_change_the_bytes(codec: Any) -> None:
    values = [customer(), Fee(1)]
    before = codec.encode(values)
    assert (values[0].label, values[1].double) == ("a customer", 200)
    assert codec.encode(values) == before


def test_a_cached_property_that_cannot_be_sent_is_left_out_silently(caplog: pytest.LogCaptureFixture) -> None:
    @zc.message(tag="test.shapes.picture")
    @dataclass
    class Picture:
        content: bytes

        @cached_property
        def view(self) -> memoryview:
            return memoryview(self.content)

    picture = Picture(b"ab")
    assert picture.view == b"ab"
    assert vars(zc.decode(zc.encode(picture))) == {"content": b"ab"}
    assert caplog.messages == []


def test_date_that_has_passed_is_not_refused(codec: Any) -> None:
    booking = Booking(at=datetime.now(UTC) + timedelta(days=1))
    booking.at = datetime(2001, 1, 1, tzinfo=UTC)
    arrived = copied(codec, booking)
    assert arrived == booking and arrived._pattern.fullmatch("aa")


def test_attribute_that_cannot_be_encoded_is_derived_again_or_gets_its_default(codec: Any) -> None:
    arrived = copied(codec, Guarded(["ada"]))
    assert arrived.names == ["ada", "guard"] and not arrived.lock.locked()
    model = customer()
    model._lock = threading.Lock()
    assert (copied(codec, model)._lock, copied(codec, model)._visits) == (None, 3)


def test_what_post_init_has_derived_arrives(codec: Any) -> None:
    assert vars(copied(codec, Fee(2, "memo"))) == {"cents": 200, "memo": "memo", "text": "200 ct"}


def test_link_to_a_parent_that_is_not_compared_is_left_out(codec: Any) -> None:
    root = Tree()
    root.children = [Tree(parent=root) for _ in range(50)]
    arrived = copied(codec, root)
    assert arrived == root and arrived.children[0].parent is None


def test_field_that_cannot_be_encoded_is_named(codec: Any) -> None:
    with pytest.raises(zc.EncodeError, match=r"message\.friends\[0\]\.callback: a value of type builtin"):
        codec.encode(Customer(friends=[Customer(callback=open)]))  # type: ignore[call-arg]
    with pytest.raises(zc.EncodeError, match="its field 'cents' is not set"):
        codec.encode(Price.model_construct())


def test_row_of_a_database_is_refused(codec: Any) -> None:
    class Base(MappedAsDataclass, DeclarativeBase):
        pass

    class Table(Base):
        __tablename__ = "rows"
        id: Mapped[int] = mapped_column(primary_key=True)

    class PlainBase(DeclarativeBase):
        pass

    class Reflected(DeferredReflection, PlainBase):
        __tablename__ = "later"

    for row in (Table(1), object.__new__(Reflected)):
        with pytest.raises(zc.EncodeError, match=f"{type(row).__name__} is a table of SQLAlchemy"):
            codec.encode(row)


def test_every_url_and_secret_of_pydantic_is_known() -> None:
    """They are recognised by public classes, so a new one with another base has to be added."""
    public = [getattr(pydantic.networks, name) for name in pydantic.networks.__all__]
    urls = [each for each in public if isinstance(each, type) and hasattr(each, "scheme")]
    assert len(urls) > 10
    assert [each for each in (*urls, SecretStr, pydantic.SecretBytes, pydantic.Secret[int]) if not known(each)] == []


def known(cls: Any) -> bool:
    return library_shape(get_origin(cls) or cls) is not None


def test_url_with_a_changed_private_name_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(HttpUrl, "scheme", property(lambda url: url._renamed.scheme))
    with pytest.raises(zc.ConfigError, match=f"HttpUrl._url, which is different in pydantic {pydantic.VERSION}"):
        library_shape(HttpUrl)


def test_url_that_an_older_pydantic_has_made_is_known(codec: Any) -> None:
    assert copied(codec, Url("https://example.org")) == Url("https://example.org")


def test_week_after_a_time_in_a_zone_has_the_same_local_time(codec: Any) -> None:
    monday = copied(codec, datetime(2027, 3, 22, 9, tzinfo=BERLIN))
    assert (monday + timedelta(weeks=1)).astimezone(BERLIN).hour == 9


def test_zone_that_the_host_lacks_becomes_its_offset(codec: Any, caplog: pytest.LogCaptureFixture) -> None:
    warn_once.cache_clear()
    sent = datetime(2027, 3, 22, 9, tzinfo=BERLIN)
    assert codec.decode(codec.encode(sent).replace(b"Berlin", b"Bielfd")) == sent
    assert "does not know the time zone 'Europe/Bielfd'" in caplog.text


def test_dates_of_freezegun_are_dates(codec: Any) -> None:
    values = [freezegun.api.FakeDatetime(2027, 1, 2, 3, tzinfo=BERLIN), freezegun.api.FakeDate(2027, 1, 2)]
    assert repr(copied(codec, values)) == repr([datetime(2027, 1, 2, 3, tzinfo=BERLIN), date(2027, 1, 2)])


def test_equal_keys_have_equal_bytes() -> None:
    assert encode_key(Fee(1, "one")) == encode_key(Fee(1, "other"))
    noon = datetime(2027, 1, 1, 12, tzinfo=BERLIN)
    assert encode_key(noon) == encode_key(datetime.fromisoformat(noon.isoformat()))


def test_set_without_its_notes_is_sorted_as_an_older_node_sorts_it() -> None:
    zones = [ZoneInfo(key) for key in ("UTC", "Europe/Berlin", "America/Argentina/Ushuaia")]
    times = [datetime(2027, 1, 9 - day, tzinfo=zone) for day, zone in enumerate(zones)]
    offsets = {datetime.fromisoformat(each.isoformat()) for each in times}
    assert compiled.without_notes(compiled.encode({*times, 1}), DETAIL) == compiled.encode({*offsets, 1})
    loaded = decode_state(encode_state({"times": set(times)}))["times"]
    assert [each.tzinfo for each in sorted(loaded, reverse=True)] == zones
