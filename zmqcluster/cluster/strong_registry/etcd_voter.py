"""etcd as a replacement for the voters of a strong registry.

    Claims ── what they tell a voter ──> EtcdVoter ── transactions, one lease per node ──> etcd
           <── what a voter answers ────           <── watches of the names that are waited for

Claims, leases and their expiry therefore work the same with and without etcd.

The names are records of etcd, which people and other programs can read:

    <prefix><scope>/name/scheduler   {"node": "a@h:7100", "incarnation": 1, "process": 7, "claim": ..., "lease": ...}
    <prefix><scope>/lock/report      the same
    <prefix><scope>/name-hex/9201a1  the names that are not strings

The fencing token is the revision that created the record.
"""

import asyncio
import json
import logging
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import aclosing, suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any
from urllib.parse import quote

from zmqcluster.cluster.strong_registry.etcd_lease import EtcdLease, EtcdRenewalThread
from zmqcluster.cluster.strong_registry.protocol.lease_messages import (
    ClaimId,
    GrantConfirmation,
    GrantConfirmed,
    HolderAnswer,
    HolderQuery,
    LeaseRenewal,
    LeaseRenewed,
    LeaseStart,
    LeaseUnknown,
    NameGranted,
    NameRefused,
    NameRelease,
    NameReleased,
    NameRequest,
    RequestRefused,
    VoterIdentity,
    is_lock,
    user_key,
)
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.errors import ClusterError
from zmqcluster.ids import Pid
from zmqcluster.native.lease_table import LeaseTable
from zmqcluster.network.etcd.settings import Etcd
from zmqcluster.network.etcd.transactions import (
    EtcdRefusal,
    EtcdUnanswered,
    KeyValue,
    TransactionResult,
    WatchEnded,
    delete,
    has_value,
    is_absent,
    put,
    read,
)
from zmqcluster.network.protocol.replication.keys import Key, key_bytes
lazy from zmqcluster.network.etcd.client import EtcdClient  # needs an extra, which ``Etcd`` has loaded

log = logging.getLogger("zmqcluster.cluster")

ETCD = "etcd"  # etcd's name in the list of voters; the name of a node has an @
WATCH_RETRY_S = 0.1
SILENCE_MS_MIN = 2_000  # so leases last 5 s: etcd needs up to 2 s to elect a leader, and renews none meanwhile
HOLDERS_CHECK_S = 0.05
CLOSING_S_MAX = 2.0  # how long a registry that ends waits for etcd

Holder = tuple[ClaimId, Pid, int]  # the claim, its process, and the fencing token


@dataclass(slots=True, eq=False)
class EtcdClaim:
    """A claim of this node, and what is known of it in etcd."""

    request: NameRequest
    key: str
    value: bytes = b""  # what was written to the key; empty: etcd says that another claim has the name
    token: int = 0  # the fencing token; 0: the claim has not got the name yet
    is_over: bool = False  # the name is to be given back
    asked: asyncio.Event = field(default_factory=asyncio.Event)  # set unless etcd is being asked for the name

    def __post_init__(self) -> None:
        self.asked.set()


class EtcdVoter:
    """The voter of one registry on one node, which passes on the decisions of etcd.

    Args:
        node: this node.
        answer: called with each answer, in sequence.
    """

    def __init__(self, etcd: Etcd, scope: str, node: str, limits: LeaseLimits, answer: Callable[[Any], None]) -> None:
        self._new_client: Callable[[], EtcdClient] = partial(EtcdClient, etcd, answer_s=limits.renew_ms / 1000)
        self._client: EtcdClient = self._new_client()
        self._scope = scope
        self._prefix = scope_prefix(etcd.prefix, scope)
        self._lease = EtcdLease(self._client, f"{self._prefix}node/{node}/", -(-limits.hold_ms // 1000))
        self._limits = limits
        self._answer = answer
        self._claims: dict[ClaimId, EtcdClaim] = {}
        self._waiting: dict[str, dict[ClaimId, EtcdClaim]] = {}  # by key
        self._releases: dict[str, set[asyncio.Task[None]]] = {}  # by key
        self._unlisted: dict[ClaimId, None] = {}  # claims that no part of the present LeaseStart has listed yet
        self._tasks: set[asyncio.Task[None]] = set()
        self._renewal: asyncio.Task[None] | None = None
        self._renewal_thread: EtcdRenewalThread | None = None
        self._was_reached = True

    @property
    def problem(self) -> str:
        """Why etcd does not answer."""
        return self._lease.problem

    def renew_while_blocked(self, leases: LeaseTable, acks: Callable[[], bytes]) -> None:
        """Renew the lease from a thread while the event loop is blocked, see ``EtcdRenewalThread``."""
        self._renewal_thread = EtcdRenewalThread(
            *(self._new_client, lambda: self._lease.id, leases, acks, self._limits.renew_ms)
        )

    def on_message(self, message: Any) -> None:
        """Handle what a claim or a query of this node tells its voter."""
        match message:
            case LeaseRenewal(sent_ms):
                self._renew(sent_ms)
            case LeaseStart():
                self._start_lease(message)
            case NameRequest():
                self._request(message)
            case GrantConfirmation(claim):
                self._answer(GrantConfirmed(claim))  # etcd knows the token
            case NameRelease(claim):
                self._release(claim)
            case HolderQuery():
                self._run(self._look_up(message))

    def close(self, is_alive: Callable[[Pid], bool]) -> Awaitable[None] | None:
        """Free all names once no holder ``is_alive``, and disconnect. If none is alive now, return an awaitable."""
        if self._renewal_thread is not None:
            self._renewal_thread.stop()
        holders = [claim.request.pid for claim in self._claims.values() if claim.token]
        closing = self._run(self._close(holders, is_alive))
        return None if any(map(is_alive, holders)) else closing

    async def _close(self, holders: list[Pid], is_alive: Callable[[Pid], bool]) -> None:
        others = self._tasks - {asyncio.current_task()}
        for task in others:
            task.cancel()
        with suppress(asyncio.CancelledError):  # the program ends, after all processes
            await asyncio.gather(*others, return_exceptions=True)
            while any(map(is_alive, holders)):
                await asyncio.sleep(HOLDERS_CHECK_S)
        try:
            if not any(map(is_alive, holders)):
                await self._end_lease()
        except asyncio.CancelledError:  # the program ends while etcd's answer is on its way: ask again
            await self._end_lease()
        finally:
            await self._client.close()

    async def _end_lease(self) -> None:
        """Let others have the names of this node at once."""
        try:
            async with asyncio.timeout(CLOSING_S_MAX):
                if self._lease.id:
                    await self._client.revoke_lease(self._lease.id)
        except (ClusterError, TimeoutError) as error:
            text = "strong registry %r: the names of this node are freed only when its lease expires: %s"
            log.warning(text, self._scope, error)

    def _run(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    # --- the lease

    def _start_lease(self, start: LeaseStart) -> None:
        """Handle all that this node claims, after its start or after a crash of the registry."""
        if start.part == 0:
            self._unlisted = dict.fromkeys(self._claims)
        for request in start.requests:
            self._unlisted.pop(request.claim, None)
            self._request(request)
        if start.part + 1 == start.parts:
            for claim in self._unlisted:
                self._release(claim)
            self._renew(start.sent_ms)

    def _renew(self, sent_ms: int) -> None:
        if self._renewal_thread is not None:
            self._renewal_thread.turned()
        if self._renewal is None or self._renewal.done():
            self._renewal = self._run(self._renew_lease(sent_ms))

    async def _renew_lease(self, sent_ms: int) -> None:
        was_known = bool(self._lease.id)
        try:
            if not await self._lease.renew():
                self._end_holders()
                return
            if not was_known:
                self._answer(VoterIdentity(f"cluster {self._client.cluster}, keys {self._prefix}"))
            self._answer(LeaseRenewed(sent_ms, was_known))
            self._note_reached(True)
        except (EtcdRefusal, EtcdUnanswered):
            self._note_reached(False)

    def _end_holders(self) -> None:
        """The lease has ended in etcd, and others can have its names."""
        for id in [id for id, claim in self._claims.items() if claim.token]:
            del self._claims[id]
        self._answer(LeaseUnknown())

    def _note_reached(self, is_reached: bool) -> None:
        if is_reached != self._was_reached:
            self._was_reached = is_reached
            if is_reached:
                log.info("strong registry %r: etcd is reachable again", self._scope)
            else:
                log.warning("strong registry %r: no name can be registered. %s", self._scope, self.problem)

    # --- claims

    def _request(self, request: NameRequest) -> None:
        claim = self._claims.get(request.claim)
        if claim is None:
            if request.token == 0:  # else its lease has ended, and its process too
                claim = self._claims[request.claim] = EtcdClaim(request, etcd_key(self._prefix, request.name))
                self._run(self._begin(claim))
            return
        claim.request = request
        if claim.token:
            self._answer(NameGranted(request.claim, request.attempt, claim.token))

    async def _begin(self, claim: EtcdClaim) -> None:
        """Ask for the name. If another process has it, wait with the other claims of this node: the oldest is next."""
        if waiting := self._waiting.get(claim.key):
            waiting[claim.request.claim] = claim
            await self._tell_holder(claim)
            return
        revision = await self._ask(claim)
        if not revision or claim.is_over:
            return
        if claim.key in self._waiting:
            self._waiting[claim.key][claim.request.claim] = claim
        else:
            waiting = self._waiting[claim.key] = {claim.request.claim: claim}
            await self._serve_waiting(claim.key, waiting, revision)

    async def _tell_holder(self, claim: EtcdClaim) -> None:
        """Tell a claim that is not next who has the name, because its caller may not want to wait."""
        try:
            if (holder := await self._read(claim.key)) is not None:
                self._answer(NameRefused(claim.request.claim, *holder))
        except (EtcdUnanswered, EtcdRefusal) as error:
            log.debug("%s: %s", self._scope, error)  # it is told when it is next

    async def _serve_waiting(self, key: str, waiting: dict[ClaimId, EtcdClaim], revision: int) -> None:
        """Ask for the name whenever it may be free, for the claim that waits longest."""
        while waiting:
            await self._wait_until_free(key, revision + 1)
            while waiting:
                oldest = min(waiting)
                revision = await self._ask(waiting[oldest])
                if revision:
                    break
                waiting.pop(oldest, None)
        del self._waiting[key]

    async def _wait_until_free(self, key: str, revision: int) -> None:
        """Return when ``key`` was deleted, or when it is time to retry, because a watch may be cut off."""
        limit_s = self._limits.lease_ms / 1000
        try:
            async with asyncio.timeout(limit_s), aclosing(self._client.watch(key, revision)) as events:
                async for event in events:
                    if event.is_deleted:
                        return
        except TimeoutError:
            pass
        except WatchEnded as end:
            log.debug("%s: %s", self._scope, end)
            await asyncio.sleep(WATCH_RETRY_S)

    async def _ask(self, claim: EtcdClaim) -> int:
        """Ask for the name until etcd has answered. Return 0, or the revision at which another process has it."""
        claim.asked.clear()
        revision: int | None = None
        try:
            while revision is None and not claim.is_over:
                await self._finish_releases(claim.key)
                revision = await self._try(claim)
        except EtcdRefusal as refusal:
            self._answer(RequestRefused(claim.request.claim, str(refusal)))
        claim.asked.set()
        return revision or 0

    async def _try(self, claim: EtcdClaim) -> int | None:
        """Ask for the name once, and return as ``_ask``; None: try again."""
        lease, request = await self._lease.wait_for_id(), claim.request
        found = await self._put(claim, lease)
        if found is None or lease != self._lease.id:
            return None
        if found.succeeded or found.records[0].value == claim.value:  # put before, but that answer was lost
            claim.token = found.revision if found.succeeded else found.records[0].created
            if not claim.is_over:
                self._answer(NameGranted(request.claim, request.attempt, claim.token))
            return 0
        claim.value = b""
        self._answer(NameRefused(request.claim, *holder_of(found.records[0])))
        return found.revision

    async def _put(self, claim: EtcdClaim, lease: int) -> TransactionResult | None:
        """Put the name with ``lease`` if nobody has it, else read who has it; None: etcd has done neither."""
        try:
            guard = await self._lease.guard()
            if claim.is_over:
                return None
            claim.value = holder_value(claim.request, lease)
            then, otherwise = put(claim.key, claim.value, lease), read(claim.key)
            found = await self._client.transact([is_absent(claim.key), guard], [then], [otherwise])
        except (EtcdUnanswered, EtcdRefusal) as error:
            if isinstance(error, EtcdRefusal) and not error.is_lease_unknown:
                raise
            await self._lease.wait_for_renewal()
            return None
        if found.succeeded or found.records:
            return found
        self._lease.drop_guard(guard)
        return None

    def _release(self, id: ClaimId) -> None:
        claim = self._claims.pop(id, None)
        if claim is None:
            self._answer(NameReleased(id))  # its lease has ended
            return
        claim.is_over = True
        if claim.key in self._waiting:
            self._waiting[claim.key].pop(id, None)
        release = self._run(self._give_back(claim))
        self._releases.setdefault(claim.key, set()).add(release)
        release.add_done_callback(lambda _: self._end_release(claim.key, release))

    def _end_release(self, key: str, release: asyncio.Task[None]) -> None:
        self._releases[key].discard(release)
        if not self._releases[key]:
            del self._releases[key]

    async def _read(self, key: str) -> Holder | None:
        """Return who has ``key``."""
        await self._finish_releases(key)
        found = await self._client.transact([], [read(key)], [])
        return holder_of(found.records[0]) if found.records else None

    async def _finish_releases(self, key: str) -> None:
        """Wait until etcd knows which claims of this node are over, so that nobody is told of them any more."""
        if releases := self._releases.get(key):
            await asyncio.wait(tuple(releases))

    async def _give_back(self, claim: EtcdClaim) -> None:
        """Delete the name, if ``claim`` has it."""
        await claim.asked.wait()
        lease = self._lease.id
        while claim.value and lease and lease == self._lease.id:
            try:
                await self._lease.guard()
                await self._client.transact([has_value(claim.key, claim.value)], [delete(claim.key)], [])
                break
            except (EtcdUnanswered, EtcdRefusal) as error:
                log.debug("%s: %s is not deleted yet: %s", self._scope, claim.key, error)
                await self._lease.wait_for_renewal()
        self._answer(NameReleased(claim.request.claim))

    # --- lookups

    async def _look_up(self, query: HolderQuery) -> None:
        try:
            holder = await self._read(etcd_key(self._prefix, query.name))
        except EtcdRefusal as refusal:
            self._answer(RequestRefused(query.query, str(refusal)))
        except EtcdUnanswered:
            await self._lease.wait_for_renewal()
            self._answer(HolderAnswer(query.query, query.turn, (0, "", 0), None, 0))  # not known yet: ask again
        else:
            self._answer(HolderAnswer(query.query, query.turn, *(holder or (None, None, 0))))


# --- names as records of etcd


def scope_prefix(prefix: str, scope: str) -> str:
    """Return what all keys of the registry ``scope`` begin with, and those of no other one."""
    return f"{prefix}{quote(scope, safe='')}/"


def etcd_key(prefix: str, name: Key) -> str:
    """Return the key of a name or a lock."""
    kind, key = "lock" if is_lock(name) else "name", user_key(name)
    return f"{prefix}{kind}/{key}" if isinstance(key, str) else f"{prefix}{kind}-hex/{key_bytes(key).hex()}"


def holder_value(request: NameRequest, lease: int) -> bytes:
    """Return the value that says who has the name. No other claim has the same, because each lease has its own id."""
    pid = request.pid
    process = {"node": pid.node, "incarnation": pid.incarnation, "process": pid.id}
    return json.dumps(process | {"claim": request.claim, "lease": lease}).encode()


def holder_of(record: KeyValue) -> Holder:
    """Return who has the name. Raises EtcdRefusal: another program has put the record."""
    try:
        value = json.loads(record.value)
        at_ms, node, count = value["claim"]
        return (at_ms, node, count), Pid(value["node"], value["incarnation"], value["process"]), record.created
    except (ValueError, KeyError, TypeError):
        problem = f"its value {record.value[:80]!r} is not a holder. Delete it, or give Etcd another prefix="
        raise EtcdRefusal(f"the key {record.key!r}", problem, 0) from None
