"""Diagnosis of a failed connection between two nodes: a cause from ``CAUSES``, with advice.

    name valid? ──> connect ──> up ──> clocks agree? ──> can it register strong names? ──> no cause
      │               └─ failed: refused?  version  cluster  name  cookie  firewall on the way back
      │                   └─ no answer: dial  port: refused, or not a node         firewall: timeout, no route
      └─ name                                 silent: it accepts the connection, and does not answer

Rule: a plain socket is dialled only after a normal connection has failed or has had no answer for ``ANSWER_S_MAX``,
because the peer logs it.
"""

import asyncio
import errno
import re
import time
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import closing, contextmanager, suppress
from itertools import count
from typing import Any, Final

from zmqcluster import telemetry
from zmqcluster.cluster.replica_keys import STRONG_REGISTRIES
from zmqcluster.core import current_scheduler, message
from zmqcluster.errors import ClusterError, ConfigError, ConnectionFailed
from zmqcluster.ids import NodeName
from zmqcluster.network.node_identity import is_client_name
from zmqcluster.network.protocol.session import handshake
from zmqcluster.network.transport.addresses import is_loopback, resolve, tcp_address
from zmqcluster.network.transport.node_entry import list_entries
from zmqcluster.network.transport.run_directory import RunDirectories, is_of_this_host
from zmqcluster.network.transport.security.cookie import GENERATE_ADVICE
from zmqcluster.runtime.connections.network import dial_endpoints
from zmqcluster.runtime.current_node import connect, node
from zmqcluster.support.constants import DEFAULT_PORT
from zmqcluster.support.frozen import frozen
lazy from zmqcluster.cluster.strong_registry import StrongRegistry

CONNECT_S_MAX = 9.0  # a node that cannot dial back reports this after its set-up time, 7 s
ANSWER_S_MAX = 2.0
DIAL_S_MAX = 2.0
GREETING_S_MAX = 1.0
CLOCK_S_MAX = 5.0  # NTP keeps clocks within milliseconds

NAME: Final = "name"
PORT: Final = "port"
FIREWALL: Final = "firewall"
COOKIE: Final = "cookie"
VERSION: Final = "version"
CLUSTER: Final = "cluster"
CLOCK: Final = "clock"
SILENT: Final = "silent"
OTHER: Final = "other"
VOTERS: Final = "voters"

CAUSES: Mapping[str, str] = {
    NAME: "compare the name with `python -m zmqcluster ls` on its host",
    PORT: "start the node, or give its port in the name",
    FIREWALL: "open the node's ports; two nodes each dial the other. Does the node have an allow list?",
    COOKIE: "give both nodes the same cookie and encryption; without encryption their clocks may differ by 2 minutes",
    VERSION: "upgrade the older node, one version at a time",
    CLUSTER: "give both nodes the same cluster=",
    CLOCK: "synchronize the clocks with NTP: timestamps resolve name conflicts, and stale gossip is rejected",
    SILENT: "check the process: is it stopped, or in a debugger?",
    OTHER: "check the logs of both nodes",
    VOTERS: "start a majority of the voters, give every node the same voters=, and change one voter at a time",
}
# From the reasons of refusals, as in the log records, to causes.
REFUSALS: Mapping[str, str] = {
    "cookie": COOKIE,
    handshake.NO_COMMON_VERSION: VERSION,
    handshake.WRONG_CLUSTER: CLUSTER,
    handshake.WRONG_NAME: NAME,
    handshake.OWN_NAME: NAME,
    handshake.NAME_TAKEN: NAME,
    handshake.IMPOSTOR: NAME,
    handshake.UNREACHABLE: FIREWALL,
}
UNREACHABLE = (errno.EHOSTUNREACH, errno.ENETUNREACH, errno.EACCES, errno.EPERM, errno.EHOSTDOWN, errno.ETIMEDOUT)
ZMTP_SIGNATURE = b"\xff\x00\x00\x00\x00\x00\x00\x00\x01\x7f"  # its length may be any. Source: RFC 37
HTTP_REQUEST = b"GET / HTTP/1.0\r\n\r\n"
_numbers = count(1)

# The random suffixes of a ReplicaSet and its pod. Source: Kubernetes's SafeEncodeString, without vowels.
DRAWN = "[bcdfghjklmnpqrstvwxz2456789]"
DEPLOYMENT_POD = re.compile(rf"-{DRAWN}{{8,10}}-{DRAWN}{{5}}(?=[.@:]|$)")


@message(tag="inspect.diagnosis")
@frozen
class Diagnosis:
    """Explains why a node cannot connect to another node, as returned by ``inspect.diagnose_here``.

    Attributes:
        target: The name of the other node.
        findings: What each check has found, as sentences in the order of the checks.
        cause: A keyword for the cause. None if the two nodes are connected.
    """

    target: str
    findings: tuple[str, ...]
    cause: str | None


class CheckFailed(Exception):
    """The connection fails because of ``cause``."""

    def __init__(self, cause: str, finding: str) -> None:
        super().__init__(cause, finding)
        self.cause = cause
        self.finding = finding


async def diagnose(
    target: str,
    clock_ms: Callable[[NodeName], Awaitable[int]],
    voter_problems: Callable[[NodeName], Awaitable[list[str]]],
) -> Diagnosis:
    """Connect the running node to ``target``, and return why that fails.

    Args:
        clock_ms: returns the Unix time of a connected node.
        voter_problems: returns why the strong registries of a connected node may refuse names.
    """
    findings: list[str] = []
    try:
        name = await (_check_client if is_client_name(target) else _check_name)(target, findings)
        await _check_connection(name, findings)
        await _check_clock(name, findings, clock_ms)
        await _check_voters(name, findings, voter_problems)
    except CheckFailed as failure:
        return Diagnosis(target, (*findings, failure.finding), failure.cause)
    return Diagnosis(target, tuple(findings), None)


async def _check_name(target: str, findings: list[str]) -> NodeName:
    try:
        name = NodeName.parse(target)
        address = await resolve(name.host)
    except (ConfigError, ConnectionFailed) as error:
        raise CheckFailed(NAME, str(error)) from None
    port = f"port {name.port}" if name.port else f"any port if it is on this host, else {DEFAULT_PORT}"
    only_here = "; others cannot reach this loopback address" if _is_odd_loopback(name, address) else ""
    findings.append(f"{name} is at {address}, {port}{only_here}")
    return name


async def _check_client(target: str, findings: list[str]) -> NodeName:
    """A client of another host cannot be dialled by its name, so a failure would say nothing about ports."""
    if any(entry.is_alive and entry.name == target for entry in list_entries(RunDirectories())):
        return await _check_name(target, findings)
    findings.append(f"{target} is a client: it dials the nodes, and needs no open port")
    if target not in node().nodes():
        advice = "run `doctor NODE CLIENT` with a node that lists it, or `doctor NODE` on the client's host"
        raise CheckFailed(NAME, f"it is not connected to {node().name}, and has a new name at each start: {advice}")
    return NodeName.parse(target)


def _is_odd_loopback(name: NodeName, address: str) -> bool:
    """Return whether a real host name resolves to a loopback address, such as Debian's 127.0.1.1."""
    return is_loopback(address) and name.host != address and not is_of_this_host(name)


# --- connect


async def _check_connection(name: NodeName, findings: list[str]) -> None:
    with _refusals(name) as refusals:
        connecting = asyncio.ensure_future(connect(name, timeout_s=CONNECT_S_MAX))
        try:
            await asyncio.wait({connecting}, timeout=ANSWER_S_MAX)
            if is_slow := not connecting.done():
                await _check_listener(name, findings)
            is_connected = await connecting
        finally:
            connecting.cancel()
    if is_connected:
        terms = node().terms(name)
        findings.append(f"connected, in version {terms.version if terms else '?'} of the protocol")
        return
    for reason, detail in refusals:
        if reason in REFUSALS and REFUSALS[reason] != COOKIE:
            raise CheckFailed(REFUSALS[reason], f"the connection is refused: {detail}")
    if not is_slow:
        await _check_listener(name, findings)
    if refusals:
        reason, detail = refusals[0]
        raise CheckFailed(REFUSALS.get(reason, OTHER), f"it listens, but {detail}")
    own = " ".join(node().endpoints)
    raise CheckFailed(SILENT, f"it does not answer: its loop hangs, or it cannot dial back, to {own}")


@contextmanager
def _refusals(name: NodeName) -> Iterator[list[tuple[str, str]]]:
    """Collect the refusals of connections between this node and ``name``, as (reason, detail)."""
    found: list[tuple[str, str]] = []
    own, handler_id, event = node().name, f"diagnosis {next(_numbers)}", "zmqcluster.node.refused"

    def collect(_: str, fields: Mapping[str, Any]) -> None:
        if (fields["node"], fields["peer"]) == (own, name):
            found.append((fields["reason"], fields["detail"]))

    telemetry.attach(handler_id, event, collect)
    try:
        yield found
    finally:
        telemetry.detach(handler_id, event)


# --- dial a plain socket


async def _check_listener(name: NodeName, findings: list[str]) -> None:
    """Raise CheckFailed unless the greeting at an endpoint of ``name`` is that of a node; this needs no cookie."""
    run_dirs = RunDirectories()
    run_dirs.open()
    endpoints = await dial_endpoints(node().name, run_dirs, name)
    failures = []
    for endpoint in endpoints:
        try:
            async with asyncio.timeout(DIAL_S_MAX):
                reader, writer = await _open(endpoint)
        except TimeoutError:
            raise CheckFailed(FIREWALL, f"{endpoint} does not answer: packets to it are dropped") from None
        except OSError as error:
            if tcp_address(endpoint):
                failures.append(_dial_failure(name, endpoint, error))
            continue
        with closing(writer):
            await _check_greeting(endpoint, reader, writer)
        findings.append(f"a node listens at {endpoint}")
        if tcp_address(endpoint) and node().keyring is None:
            raise CheckFailed(COOKIE, f"TCP needs a cookie, and this program has none: {GENERATE_ADVICE}")
        return
    raise failures[0]


def _open(endpoint: str) -> Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    address = tcp_address(endpoint)
    if address is None:
        return asyncio.open_unix_connection(endpoint.removeprefix("ipc://"))
    return asyncio.open_connection(*address)


def _dial_failure(name: NodeName, endpoint: str, error: OSError) -> CheckFailed:
    if error.errno in UNREACHABLE:
        return CheckFailed(FIREWALL, f"there is no route to {endpoint}: {error.strerror}")
    return CheckFailed(PORT, f"nobody listens at {endpoint}{_same_name_here(name) or _loopback_there(name, endpoint)}")


def _loopback_there(name: NodeName, endpoint: str) -> str:
    """Say that the node may listen for its own host only, if it is named after its host."""
    address = tcp_address(endpoint)
    is_named = address is not None and name.host != address[0] and not is_loopback(address[0])
    return f"; or {name.host} is a loopback address on its own host: see /etc/hosts there" if is_named else ""


def _same_name_here(name: NodeName) -> str:
    """Say where nodes of this host listen whose names have the same part before the ``@``, or where none was found."""
    run_dirs = RunDirectories()
    with suppress(ConfigError):
        entries = [entry for entry in list_entries(run_dirs) if entry.name.partition("@")[0] == name.name]
        if called := [f"{entry.name} at {' '.join(entry.endpoints)}" for entry in entries if entry.is_alive]:
            return f"; on this host there is {', '.join(called)}"
        if is_of_this_host(name, node().name.host):
            absent = f", and no running node {name.name} has an entry in {run_dirs}"
            return f"{absent}; a node of another user opens its port only with a cookie: {GENERATE_ADVICE}"
    return ""


async def _check_greeting(endpoint: str, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    greeting = await _read_greeting(reader)
    if greeting is None:  # a node sends its greeting first, many other servers wait for a request
        writer.write(HTTP_REQUEST)
        greeting = await _read_greeting(reader)
    if greeting is None:
        raise CheckFailed(SILENT, f"{endpoint} accepts the connection but sends nothing: the node is stopped")
    if not greeting:
        raise CheckFailed(
            FIREWALL, f"{endpoint} closes the connection at once: this host is not allowed, or a proxy has no backend"
        )
    ends = greeting[:1], greeting[-1:], len(greeting)
    if ends != (ZMTP_SIGNATURE[:1], ZMTP_SIGNATURE[-1:], len(ZMTP_SIGNATURE)):
        raise CheckFailed(PORT, f"what listens at {endpoint} is not a node; it sent {greeting!r}")


async def _read_greeting(reader: asyncio.StreamReader) -> bytes | None:
    """Return the first bytes that arrive, fewer than a greeting if the connection is closed; None on a timeout."""
    try:
        async with asyncio.timeout(GREETING_S_MAX):
            return await reader.readexactly(len(ZMTP_SIGNATURE))
    except asyncio.IncompleteReadError as error:
        return error.partial
    except TimeoutError:
        return None
    except OSError:
        return b""


# --- clock


async def _check_clock(name: NodeName, findings: list[str], clock_ms: Callable[[NodeName], Awaitable[int]]) -> None:
    began_ms = _now_ms()
    try:
        theirs_ms = await clock_ms(name)
    except ClusterError as error:
        findings.append(f"its clock was not checked: {error}")
        return
    ahead_s = (theirs_ms - (began_ms + _now_ms()) / 2) / 1000
    if abs(ahead_s) > CLOCK_S_MAX:
        raise CheckFailed(CLOCK, f"its clock is {abs(ahead_s):,.1f} s {'ahead of' if ahead_s > 0 else 'behind'} ours")
    findings.append("the clocks agree")


# --- strong registries


async def _check_voters(
    name: NodeName, findings: list[str], voter_problems: Callable[[NodeName], Awaitable[list[str]]]
) -> None:
    try:
        problems = await voter_problems(name)
    except ClusterError as error:
        findings.append(f"its strong registries were not checked: {error}")
        return
    if problems:
        findings += problems[:-1]
        raise CheckFailed(VOTERS, problems[-1])


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


# --- this node's strong registries: why they may refuse names, or grant one twice
#
# This reads what the node knows already, and sends no message.


def voter_problems() -> list[str]:
    """Return what is wrong with the voters of each strong registry of this node."""
    found = STRONG_REGISTRIES.items(current_scheduler().node_local)
    return [f"strong registry {scope!r}: {problem}" for scope, held in found for problem in _problems(scope, held)]


def _problems(scope: str, held: Any) -> Iterator[str]:
    state, own = StrongRegistry(scope).state(), held.strong.node
    for voter in state.voters:
        if DEPLOYMENT_POD.search(voter):
            yield f"the voter {voter} is a pod of a Deployment, whose next pod has another name: use a StatefulSet"
    for peer, voters in held.strong.other_voters.items():
        differing = len(set(voters) ^ set(held.strong.voters))
        is_complete = voters and held.strong.voters
        rule = f"{differing} differ, and only one may while you change them" if is_complete else "every node needs them"
        yield f"the voters of {own} are {_listed(held.strong.voters)}, those of {peer} are {_listed(voters)}: {rule}"
    if not state.has_majority and held.strong.leases.outside_voter is not None:
        yield f"etcd does not answer {own}: {held.strong.leases.outside_voter.problem}"
    elif not state.has_majority:
        silent = [voter for voter in state.voters if voter not in state.heard]
        yield f"only {len(state.heard)} of {len(state.voters)} voters answer {own}, not {_listed(silent)}"


def _listed(voters: tuple[str, ...] | list[str]) -> str:
    return ", ".join(voters) or "not given"
