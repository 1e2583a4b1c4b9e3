"""Keywords, typed results and declared errors between real programs, also with those of the last release."""

import pytest

from tests.support.bus.scripts import output
from tests.support.releases import NEW, OLD, needs_release

pytestmark = pytest.mark.cluster

CONTRACT = """
from collections.abc import Iterator
from dataclasses import dataclass

@dataclass
class Quote:
    total: int
    release: str

class UnknownItem(Exception):
    pass

def price(item: str, count: int = 1) -> Quote:
    if item == "gold":
        raise UnknownItem(item)
    if count < 0:
        raise zc.Refusal(ValueError("negative"))
    print("ran")
    return Quote(12 * count, "new" if hasattr(zc.Bus, "proxy") else "old")

def prices(item: str, count: int = 1) -> Iterator[Quote]:
    yield price(item, count)
"""
SERVICE = CONTRACT + """
with zc.Bus("shop") as bus:
    options = {"raises": UnknownItem} if hasattr(bus, "proxy") else {}
    bus.serve("price", price, **options)
    bus.serve("prices", prices, **options)
    print("ready")
    bus.wait()
"""
PLAIN_CALLER = """
with zc.Bus("shop") as bus:
    print(bus.request("price", "bolt", 2, timeout_s=30))
    for arguments in [("gold",), ("bolt", -1)]:
        try:
            bus.request("price", *arguments, timeout_s=30)
        except zc.RemoteError as error:
            print(error.kind, error.text)
"""
CALLER = CONTRACT + """
with zc.Bus("shop") as bus:
    quote = bus.proxy("price", price, timeout_s=30, raises=UnknownItem)
"""


def test_a_proxy_between_programs(start):
    service = start(SERVICE)
    calls = """
    assert [quote("bolt", count=each) for each in range(20)] == [Quote(12 * each, "new") for each in range(20)]
    with bus.proxy("prices", prices, timeout_s=30)(item="bolt") as quotes:
        print(*quotes)
    try:
        quote(item="gold")
    except UnknownItem as error:
        print(repr(error))
    """
    assert output(start(CALLER + calls)) == "Quote(total=12, release='new')\nUnknownItem('gold')"
    service.terminate()
    assert service.communicate()[1] == ""


@pytest.mark.parametrize("python", [NEW, pytest.param(OLD, marks=needs_release)], ids=["new", "old"])
def test_a_plain_caller_gets_refusals_as_remote_errors(start, python):
    start(SERVICE)
    lines = output(start(PLAIN_CALLER, python=python)).splitlines()
    assert lines == ["{'total': 24, 'release': 'new'}", "UnknownItem gold", "ValueError negative"]


@needs_release
def test_keywords_need_an_instance_of_this_release(start):
    old = start(SERVICE, python=OLD)
    calls = """
    print(quote("bolt", 2))
    try:
        quote("bolt", count=2)
    except zc.UsageError as error:
        print(error)
    """
    result, error = output(start(CALLER + calls)).splitlines()
    assert result == "Quote(total=24, release='old')"
    assert "run zmqcluster 0.10. The request did not run" in error
    start(SERVICE)
    calls = """
    bus.request_all("price", "gold", min_count=2, timeout_s=30)
    print({quote("bolt", count=2).release for _ in range(20)})
    """
    assert output(start(CALLER + calls)) == "{'new'}"
    old.terminate()
    assert old.communicate()[0] == "ran\n"
