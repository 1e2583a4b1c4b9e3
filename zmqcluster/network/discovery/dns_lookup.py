"""DNS lookup with dnspython, the extra ``zmqcluster[dns]``.

    shop-nodes ──search list──> shop-nodes.prod.svc.cluster.local.  shop-nodes.svc.cluster.local.  ...  shop-nodes.

The first of these names that has records counts, as in the C library. dnspython's own search ends at a name whose
server fails, or that has records of other types. An answer that is too long for a datagram is asked for again over TCP.
Source: resolv.conf(5), ``search`` and ``ndots``.
"""

import asyncio
from contextlib import suppress
from importlib import import_module

import dns.asyncbackend
import dns.name
from dns.asyncresolver import Resolver
from dns.exception import DNSException
from dns.resolver import NXDOMAIN, NoAnswer

LOOKUP_S_MAX = 5.0  # of one name, with all name servers and retries

# dnspython would import these at their first use, on the event loop.
dns.asyncbackend.get_backend("asyncio")
for _type in ("IN.A", "IN.AAAA", "IN.SRV", "ANY.CNAME", "ANY.NS", "ANY.SOA", "ANY.OPT"):
    import_module(f"dns.rdtypes.{_type}")


async def look_up(resolver: Resolver | None, query: str, record_types: tuple[str, ...]) -> list[str]:
    """Return the hosts that the records of ``query`` name: IPv4 addresses, IPv6 addresses in brackets, and targets.

    Args:
        resolver: None: one that uses the name servers and the search list of this host.
    Raises:
        OSError: no name server has answered with a record; the message names the query.
    """
    try:
        resolver = resolver or Resolver()  # each time: /etc/resolv.conf changes with the network
        names = _full_names(resolver, query)
    except DNSException as error:
        raise OSError(f"{' or '.join(record_types)} records of {query}: {error}") from error
    failures: list[tuple[str, BaseException]] = []
    for name in names:
        lookups = [_look_up(resolver, name, record_type) for record_type in record_types]
        answers = await asyncio.gather(*lookups, return_exceptions=True)
        if hosts := [host for answer in answers if not isinstance(answer, BaseException) for host in answer]:
            return hosts
        by_type = zip(record_types, answers, strict=True)
        failures += [(record_type, answer) for record_type, answer in by_type if isinstance(answer, BaseException)]
    for record_type, failure in failures:
        if not isinstance(failure, NXDOMAIN):
            raise OSError(f"{record_type} records of {query}: {failure}") from failure
    if len(failures) == len(names) * len(record_types):
        tried = ", ".join(map(str, names))
        raise OSError(f"{' or '.join(record_types)} records of {query}: no such name; tried {tried}")
    return []


def _full_names(resolver: Resolver, query: str) -> list[dns.name.Name]:
    """Return the names that ``query`` may stand for, in the order in which to try them."""
    name = dns.name.from_text(query, origin=None)
    if name.is_absolute():
        return [name]
    searched = []
    for domain in resolver.search or [resolver.domain]:
        with suppress(dns.name.NameTooLong):
            searched.append(name + domain)
    as_given = name + dns.name.root
    is_qualified = len(name) > (1 if resolver.ndots is None else resolver.ndots)
    return list(dict.fromkeys([as_given, *searched] if is_qualified else [*searched, as_given]))


async def _look_up(resolver: Resolver, name: dns.name.Name, record_type: str) -> list[str]:
    try:
        answer = await resolver.resolve(name, record_type, lifetime=LOOKUP_S_MAX)
    except NoAnswer:  # the name has records of other types
        return []
    match record_type:
        case "A":
            return [record.address for record in answer]
        case "AAAA":
            return [f"[{record.address}]" for record in answer]
        case _:
            return [str(record.target).rstrip(".") for record in answer]
