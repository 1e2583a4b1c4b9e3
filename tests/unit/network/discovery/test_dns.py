"""``DNS`` with a search list, or a name server that fails.

Real records are in tests/cluster/nodes/test_discovery.py.
"""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest
from dns import name, rrset
from dns.message import Message, from_wire, make_response
from dns.rcode import NXDOMAIN, REFUSED, SERVFAIL
from dns.resolver import Resolver as BlockingResolver

from tests.support.discovery.name_server import NameServer as RealNameServer
from tests.support.discovery.name_server import needs_dnsmasq, resolver_at
from tests.support.node_process import ROOT
from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery import dns_lookup
from zmqcluster.network.discovery.dns import DNS


class NameServer(asyncio.DatagramProtocol):
    """Answers each query with ``code``; None: with nothing."""

    def __init__(self, code: int | None) -> None:
        self._code = code

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = transport

    def datagram_received(self, data: bytes, addr: object) -> None:
        if self._code is not None:
            answer: Message = make_response(from_wire(data))
            answer.set_rcode(self._code)
            self._transport.sendto(answer.to_wire(), addr)  # type: ignore[attr-defined]


@pytest.mark.parametrize(
    ("code", "problem"), [(SERVFAIL, "SERVFAIL"), (REFUSED, "REFUSED"), (None, "expired")], ids=str
)
def test_server_fails_then_the_error_names_query_and_cause(
    code: int | None, problem: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(dns_lookup, "LOOKUP_S_MAX", 0.1)

    async def main() -> None:
        loop = asyncio.get_running_loop()
        transport, _ = await loop.create_datagram_endpoint(lambda: NameServer(code), ("127.0.0.1", 0))
        resolver = resolver_at(transport.get_extra_info("sockname")[1])
        try:
            with pytest.raises(OSError, match=f"A records of shop.test: .*{problem}"):
                await DNS("shop.test", "shop", resolver=resolver).find()
        finally:
            transport.close()

    asyncio.run(main())


class Zone(NameServer):
    """Answers for each name with its IPv4 address, or with its code."""

    def __init__(self, names: dict[str, str | int]) -> None:
        self._names = names

    def datagram_received(self, data: bytes, addr: object) -> None:
        answer = make_response(from_wire(data))
        (question,) = answer.question
        found = self._names.get(str(question.name), NXDOMAIN)
        if isinstance(found, int):
            answer.set_rcode(found)
        elif question.rdtype.name == "A":
            answer.answer.append(rrset.from_text(question.name, 0, "IN", "A", found))
        self._transport.sendto(answer.to_wire(), addr)  # type: ignore[attr-defined]


def search(query: str, names: dict[str, str | int], ndots: int = 5) -> list[str]:
    """Return what a host finds whose search list is prod.test, test."""

    async def main() -> list[str]:
        transport, _ = await asyncio.get_running_loop().create_datagram_endpoint(lambda: Zone(names), ("127.0.0.1", 0))
        resolver = resolver_at(transport.get_extra_info("sockname")[1])
        resolver.search, resolver.ndots = [name.from_text("prod.test"), name.from_text("test")], ndots
        try:
            return list(await DNS(query, "shop", resolver=resolver).find())
        finally:
            transport.close()

    return asyncio.run(main())


@pytest.mark.parametrize(
    ("query", "ndots", "host"),
    [
        ("shop", 5, "10.0.0.1"),
        ("shop.prod", 5, "10.0.0.1"),
        ("shop.prod", 1, "10.0.0.3"),
        ("shop.prod.", 5, "10.0.0.3"),
    ],
)
def test_short_name_then_completed_in_the_order_of_the_c_library(query: str, ndots: int, host: str) -> None:
    names = {"shop.prod.test.": "10.0.0.1", "shop.test.": "10.0.0.2", "shop.prod.": "10.0.0.3"}
    assert search(query, names, ndots) == [f"shop@{host}"]


@pytest.mark.parametrize("code", [SERVFAIL, 0], ids=["fails", "has no such records"])
def test_domain_of_the_search_list_does_not_hide_a_full_name(code: int) -> None:
    names = {"shop.internal.prod.test.": code, "shop.internal.": "10.0.0.1"}
    assert search("shop.internal", names) == ["shop@10.0.0.1"]


def test_no_such_name_then_the_error_lists_those_that_were_tried() -> None:
    with pytest.raises(OSError, match=r"no such name; tried shop\.prod\.test\., shop\.test\., shop\.$"):
        search("shop", {})


@needs_dnsmasq
def test_first_search_then_nothing_is_imported_on_the_event_loop(tmp_path: Path) -> None:
    with RealNameServer(tmp_path, {"shop.test": ["10.0.0.1", "fd00::1"]}) as server:
        resolver = f"import_module('tests.support.discovery.name_server').resolver_at({server.port})"
        topology = f"DNS('shop.test', 'shop', resolver={resolver})"
        command = [sys.executable, "-m", "tests.support.discovery.first_search", topology]
        assert subprocess.run(command, cwd=ROOT, stdout=subprocess.PIPE, text=True, check=True).stdout == "[]\n"


def test_resolver_that_cannot_be_awaited_then_config_error() -> None:
    with pytest.raises(ConfigError, match=r"resolver is a dns\.asyncresolver"):
        DNS("shop.test", "shop", resolver=BlockingResolver(configure=False))  # type: ignore[arg-type]
