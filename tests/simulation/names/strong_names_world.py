"""World of one seed for the cores of strong names: machines with clocks of their own, links, clients, and the record.

    World ──> Machine a..e: StrongNames, a clock up to 8.3 % off, frozen, blocked or down at times
          ──> Link per pair: in order; what it loses ends the connection
          ──> heartbeats and their acks while a loop is blocked: late, lost, past the links
          ──> clients: register, give back, locate ──> ``history`` for the linearizability checker

The cores are those of the product. ``StrongNames`` runs without the rest of the node, so a minute of five machines
takes half a second.
"""

from __future__ import annotations

import heapq
import random
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from tests.support.names.linearizability import Operation
from zmqcluster.cluster.strong_registry.protocol.claims import Claim, LeaseEnding, NameHeld
from zmqcluster.cluster.strong_registry.protocol.strong_names import StrongNames
from zmqcluster.cluster.strong_registry.protocol.voter import HeartbeatCounted
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits
from zmqcluster.errors import AlreadyRegistered, NoQuorum, Refusal
from zmqcluster.ids import Pid
from zmqcluster.native.lease_table import LeaseTable
from zmqcluster.network.protocol.effects import Effect, Emit, Respond, Send
from zmqcluster.network.wire.frames import heartbeat_ack, heartbeat_ack_prefix

TICK_MS = 50
DRIFT_MAX = 0.082  # the limits allow for a little more
LATE_SHARE = 0.001  # of the messages: TCP sends them again
BEAT_MS = 250
BLOCKED_MS_MAX = 5_000  # after that heartbeats renew nothing
WATCHDOG_MS = 10  # between two looks of the heartbeat thread at a deadline that is near
GOSSIP_LOSS = 0.05
NOTICED_MS = (5, 4_000)  # after a cut or a crash, until the other end knows

Prepare = Callable[[StrongNames, int], None]  # plants a bug into a core that starts now
Voters = tuple[str, ...]


@dataclass(eq=False, slots=True)
class Machine:
    name: str
    clock_rate: float
    clock_ahead_ms: int
    wall_ahead_ms: int
    life: int = 0
    voters: Voters = ()
    names: StrongNames | None = None  # None: it is down
    frozen: list[Callable[[], list[Effect]]] | None = None  # what waits for the end of a freeze
    frozen_ms: float = -1.0  # when the last freeze began
    thawed_ms: float = -1.0
    is_blocked: bool = False  # its loop is, and its processes run on
    leases: LeaseTable = field(default_factory=LeaseTable)
    beats_count: int = 0

    @property
    def is_running(self) -> bool:
        """Whether its processes run."""
        return self.frozen is None or self.is_blocked


@dataclass(eq=False, slots=True)
class Link:
    """The connection of two machines. What belongs to an earlier ``session`` is lost."""

    session: int = 0
    cut: set[tuple[str, str]] = field(default_factory=set)  # the ways on which nothing passes
    up: dict[str, int] = field(default_factory=dict)  # by end that knows it, the session
    last_ms: dict[tuple[str, str], float] = field(default_factory=dict)  # by way: messages stay in order


@dataclass(eq=False, slots=True)
class Request:
    operation: Operation
    machine: str
    pid: Pid | None
    due_ms: float


class World:
    """Five machines, by default, on which nothing runs yet."""

    def __init__(self, seed: int, *, span_ms: int, limits: LeaseLimits, prepare: Prepare, nodes: str = "abcde") -> None:
        self.chance = random.Random(seed)
        self.now_ms = 0.0
        self.span_ms = span_ms  # until then there are faults and clients
        self.limits = limits
        self.keys = "xyz"
        self.pause_ms = (20, 1_500)  # between two requests of a client
        self.machines = {name: self._new_machine(name) for name in nodes}
        self.links = {(a, b): Link() for a in nodes for b in nodes if a < b}
        self.history: list[Operation] = []
        self.holders: dict[str, dict[Pid, Claim]] = {}  # by name, the live processes that hold it
        self.tokens: list[tuple[float, float, str, int]] = []  # request, answer, name, token
        self._token_of: dict[Pid, int] = {}  # as its caller and all lookups were told
        self.problems: list[str] = []
        self.counts = dict.fromkeys(("registered", "refused", "no quorum", "lost", "ended", "messages"), 0)
        self._prepare = prepare
        self._events: list[Any] = []
        self._count = 0
        self._claims: dict[Pid, Claim] = {}
        self._requests: dict[int, Request] = {}

    def _new_machine(self, name: str) -> Machine:
        rate = self.chance.choice(
            (1 - DRIFT_MAX, 1.0, 1 + DRIFT_MAX, self.chance.uniform(1 - DRIFT_MAX, 1 + DRIFT_MAX))
        )
        return Machine(name, rate, self.chance.randrange(10_000), self.chance.randrange(-2_000, 2_000))

    def at(self, time_ms: float, function: Callable[..., Any], *arguments: Any) -> None:
        """Call ``function`` at ``time_ms``."""
        self._count += 1
        heapq.heappush(self._events, (time_ms, self._count, function, arguments))

    def run(self, until_ms: float) -> None:
        while self._events and self._events[0][0] <= until_ms:
            self.now_ms, _, function, arguments = heapq.heappop(self._events)
            function(*arguments)
        self.now_ms = until_ms

    def clock(self, machine: Machine) -> int:
        return int(machine.clock_ahead_ms + self.now_ms * machine.clock_rate)

    # --- machines

    def start(self, name: str, voters: Voters) -> None:
        machine = self.machines[name]
        if machine.names is not None:
            return
        machine.life += 1
        machine.voters = voters
        me = Pid(name, machine.life, 0)
        now_ms = self.clock(machine)
        machine.names = StrongNames(
            "test", me, voters, self.limits, now_ms, lambda: int(1_000_000 + self.now_ms + machine.wall_ahead_ms)
        )
        self._prepare(machine.names, now_ms)
        machine.leases, machine.beats_count = LeaseTable(), 0
        machine.leases.renew_while_blocked(BLOCKED_MS_MAX)
        machine.names.count_heartbeats(lambda: self._renewed_by_heartbeats(machine))
        for other in self.machines.values():
            if other is not machine and other.names is not None:
                self._connect(name, other.name)
        self.at(self.now_ms + self.chance.random() * TICK_MS, self._tick, machine, machine.life)
        self.at(self.now_ms + self.chance.random() * 500, self._be_client, machine, machine.life)

    def crash(self, name: str) -> None:
        machine = self.machines[name]
        if machine.names is None:
            return
        since_ms = self.now_ms if machine.frozen is None or machine.is_blocked else machine.frozen_ms
        machine.names = machine.frozen = None
        machine.is_blocked = False
        for key, holders in self.holders.items():
            for pid in [pid for pid in holders if pid.node == name]:
                del holders[pid]
                self._note_end(key, pid, since_ms)
        for number in [number for number, request in self._requests.items() if request.machine == name]:
            request = self._requests.pop(number)
            if request.operation.name == "register" and request.pid is not None:
                self._note_end(request.operation.argument[0], request.pid, since_ms)
        for ends, link in self.links.items():
            if name in ends:
                link.session += 1
                link.up.pop(name, None)
                peer = ends[ends[0] == name]
                noticed_ms = self.chance.choice((NOTICED_MS[0], self.chance.uniform(*NOTICED_MS)))
                self.at(self.now_ms + noticed_ms, self._notice_end, peer, name, link, link.session)

    def freeze(self, name: str, for_ms: float) -> None:
        """SIGSTOP, and SIGCONT after ``for_ms``."""
        machine = self.machines[name]
        if machine.names is not None and machine.frozen is None:
            machine.frozen, machine.frozen_ms = [], self.now_ms
            self.at(self.now_ms + for_ms, self.thaw, name, machine.life)

    def thaw(self, name: str, life: int | None = None) -> None:
        machine = self.machines[name]
        if machine.frozen is None or life not in (None, machine.life):
            return
        waiting, machine.frozen, machine.thawed_ms = machine.frozen, None, self.now_ms
        if machine.is_blocked:
            machine.is_blocked, machine.frozen_ms = False, self.now_ms  # its processes ran until now
        for event in waiting:
            self._run_event(machine, machine.life, event)
        if (names := machine.names) is not None:
            self._perform(machine, names.on_tick(self.clock(machine)))
        self._check_holders()

    def _tick(self, machine: Machine, life: int) -> None:
        if machine.life == life and (names := machine.names) is not None:
            if machine.frozen is None:
                self._perform(machine, names.on_tick(self.clock(machine)))
            self.at(self.now_ms + TICK_MS, self._tick, machine, life)

    def _run_event(self, machine: Machine, life: int, event: Callable[[], list[Effect]]) -> None:
        """Run ``event`` on ``machine``, when it is not frozen, and if it is still the same start of it."""
        if machine.names is None or machine.life != life:
            return
        if machine.frozen is not None:
            machine.frozen.append(event)
        else:
            self._perform(machine, event())

    # --- a blocked loop: the heartbeat thread keeps running

    def block(self, name: str, for_ms: float) -> None:
        """A callback computes for so long, and the processes of the machine keep running."""
        machine = self.machines[name]
        if machine.names is not None and machine.frozen is None:
            self._hold_lease(machine, machine.names)
            self.freeze(name, for_ms)
            machine.is_blocked = True
            self._beat(machine, machine.life)
            self._watch(machine, machine.life)

    def _beat(self, machine: Machine, life: int) -> None:
        """Send a heartbeat to the machines that know a connection with this one."""
        if not machine.is_blocked or machine.life != life:
            return
        self.at(self.now_ms + BEAT_MS, self._beat, machine, life)
        machine.beats_count += 1
        number, lag_ms = machine.beats_count, int(self.now_ms - machine.frozen_ms)
        machine.leases.note_heartbeat(number, self.clock(machine), lag_ms)
        for peer in self.machines.values():
            if peer is not machine:
                self._gossip(machine, peer, lambda peer=peer: self._on_heartbeat(peer, machine.name, life, number))

    def _on_heartbeat(self, machine: Machine, peer: str, life: int, number: int) -> None:
        if self.link(machine.name, peer).up.get(machine.name) is not None:
            self._tell(machine.name, "on_heartbeat", peer, life, number)

    def _gossip(self, source: Machine, target: Machine, arrive: Callable[[], None]) -> None:
        if (source.name, target.name) in self.link(source.name, target.name).cut or self.chance.random() < GOSSIP_LOSS:
            return
        life, delay_ms = target.life, self.chance.choice((0.1, 1, self.chance.uniform(0.1, 2_000)))
        self.at(self.now_ms + delay_ms, lambda: arrive() if target.life == life else None)

    def _watch(self, machine: Machine, life: int) -> None:
        """End the OS process if its leases are over."""
        if machine.is_blocked and machine.life == life:
            if 0 < machine.leases.deadline_ms() <= self.clock(machine):
                self.counts["ended"] += 1
                self.crash(machine.name)
            self.at(self.now_ms + WATCHDOG_MS, self._watch, machine, life)

    def _hold_lease(self, machine: Machine, names: StrongNames) -> None:
        """Tell the heartbeat thread who renews the lease, as ``ThreadLease`` does all the time."""
        links = names.leases
        acks = [self._acks(voter, names.me, links.start_ms(voter)) for voter in links.voters]
        voters = [
            (b"" if voter == machine.name else prefix, max(0, links.renewed_ms(voter)))
            for voter, prefix in zip(links.voters, acks, strict=True)
        ]
        machine.leases.put("test", links.lease_ms, links.majority, voters, True)
        lenders = {sum([1 << links.voters.index(voter) for voter in each]) for each in names.claims.lenders}
        machine.leases.set_lenders("test", lenders)

    def _acks(self, voter: str, owner: Pid, start_ms: int | None) -> bytes:
        return heartbeat_ack_prefix("test", voter, owner, start_ms)

    def _renewed_by_heartbeats(self, machine: Machine) -> dict[str, int]:
        renewed_ms = machine.leases.renewed_ms("test")
        return {voter: at_ms for voter, at_ms in zip(machine.voters, renewed_ms, strict=False) if at_ms}

    # --- links

    def link(self, a: str, b: str) -> Link:
        return self.links[min(a, b), max(a, b)]

    def cut(self, a: str, b: str, *, one_way: bool = False) -> None:
        link = self.link(a, b)
        link.cut |= {(a, b)} if one_way else {(a, b), (b, a)}
        for me, peer in ((a, b), (b, a)):
            self.at(self.now_ms + self.chance.uniform(*NOTICED_MS), self._notice_cut, me, peer, link, link.session)

    def heal(self, a: str, b: str) -> None:
        link = self.link(a, b)
        if link.cut:
            link.cut = set()
            self._connect(a, b)

    def _connect(self, a: str, b: str) -> None:
        link = self.link(a, b)
        if link.cut or self.machines[a].names is None or self.machines[b].names is None:
            return
        link.session += 1
        for me, peer in ((a, b), (b, a)):
            link.last_ms[peer, me] = self.now_ms + self.chance.uniform(0.5, 50)
            self.at(link.last_ms[peer, me], self._be_connected, me, peer, link, link.session)

    def _be_connected(self, me: str, peer: str, link: Link, session: int) -> None:
        if link.session != session:
            return
        if me in link.up:
            self._tell(me, "on_node_down", peer)
        link.up[me] = session
        self._tell(me, "on_node_up", peer)

    def _notice_end(self, me: str, peer: str, link: Link, session: int) -> None:
        if link.session == session and link.up.pop(me, None) is not None:
            self._tell(me, "on_node_down", peer)

    def _notice_cut(self, me: str, peer: str, link: Link, session: int) -> None:
        if link.cut:
            self._notice_end(me, peer, link, session)

    def _tell(self, name: str, method: str, *arguments: Any) -> None:
        machine = self.machines[name]
        names = machine.names
        self._run_event(machine, machine.life, lambda: getattr(names, method)(*arguments, self.clock(machine)))

    def _send(self, source: str, target: str, message: Any) -> None:
        self.counts["messages"] += 1
        link, way = self.link(source, target), (source, target)
        if link.up.get(source) != link.session:
            return
        delay_ms = self.chance.choice((0.1, 0.2, 1, self.chance.uniform(0.1, 80)))
        if self.now_ms < self.span_ms and self.chance.random() < LATE_SHARE:
            delay_ms += self.chance.uniform(100, 3_000)
        link.last_ms[way] = max(link.last_ms[way], self.now_ms + delay_ms)
        life = self.machines[target].life
        self.at(link.last_ms[way], self._deliver, link, link.session, way, message, life)

    def _deliver(self, link: Link, session: int, way: tuple[str, str], message: Any, life: int) -> None:
        if link.session == session and way not in link.cut and self.machines[way[1]].life == life:
            self._tell(way[1], "on_message", way[0], message)

    # --- processes

    def _perform(self, machine: Machine, effects: Iterable[Effect]) -> None:
        for effect in effects:
            match effect:
                case Emit(HeartbeatCounted(owner, start_ms, number)):
                    target, prefix = self.machines[owner.node], self._acks(machine.name, owner, start_ms)
                    self._gossip(machine, target, partial(target.leases.note_ack, heartbeat_ack(prefix, number)))
                case Send(peer, message):
                    self._send(machine.name, peer, message)
                case Respond(int() as number, value) if number in self._requests:
                    self._on_answer(machine, self._requests.pop(number), value)
                case Emit(NameHeld(claim)):
                    self._claims[claim.pid] = claim
                case Emit(LeaseEnding(claim, left_ms)):
                    self.counts["lost"] += 1
                    if not left_ms:
                        self._end_holder(machine, machine.life, claim)  # killed, before anything else of it runs
                        continue
                    share = self.chance.choice((self.chance.random(), 0.999))  # some need all the time they have
                    ends_ms = self.now_ms + share * left_ms / machine.clock_rate
                    self.at(ends_ms, self._end_holder, machine, machine.life, claim)

    def _end_holder(self, machine: Machine, life: int, claim: Claim) -> None:
        if machine.life != life or machine.names is None or claim.pid not in self.holders[str(claim.name)]:
            return
        del self.holders[str(claim.name)][claim.pid]
        has_just_woken = machine.thawed_ms == self.now_ms
        self._note_end(str(claim.name), claim.pid, machine.frozen_ms if has_just_woken else self.now_ms)
        self._withdraw(machine, claim)

    def _withdraw(self, machine: Machine, claim: Claim) -> None:
        names = machine.names
        assert names is not None
        self._run_event(machine, machine.life, lambda: names.withdraw(claim, self.clock(machine)))

    def _note_end(self, key: str, pid: Pid, since_ms: float) -> None:
        """Add the end of a process to the history. One that was frozen ended at the freeze, not when it woke."""
        self.history.append(Operation("world", "free", (key, pid), since_ms))

    def _check_holders(self) -> None:
        for key, holders in self.holders.items():
            running = [pid for pid in holders if self.machines[pid.node].is_running]
            if len(running) > 1:
                self.problems.append(f"{self.now_ms:.0f} ms: {key} is held by {running}")

    # --- clients

    def _be_client(self, machine: Machine, life: int) -> None:
        """Make one request, and another one after a pause."""
        if machine.names is None or machine.life != life or self.now_ms > self.span_ms:
            return
        self.at(self.now_ms + self.chance.uniform(*self.pause_ms), self._be_client, machine, life)
        if machine.frozen is not None:
            return
        key, draw = self.chance.choice(self.keys), self.chance.random()
        within_ms = self.chance.choice((300, 1_500, 3_000))
        mine = [pid for pid in self.holders.get(key, {}) if pid.node == machine.name]
        if mine and draw < 0.3:
            self.unregister(machine.name, key, mine[0], within_ms)
        elif draw < 0.65:
            self.register(machine.name, key, within_ms, waits=self.chance.random() < 0.15)
        else:
            self.locate(machine.name, key, within_ms)

    def register(self, name: str, key: str, within_ms: int = 60_000, *, waits: bool = False) -> Pid:
        """Register a new process of the machine ``name`` as ``key``; return its pid."""
        machine = self.machines[name]
        pid = Pid(name, machine.life, self._count + 1)
        number = self._request(machine, "register", (key, pid), pid, within_ms)
        self._call(
            machine,
            lambda names, now_ms: names.register(number, None, key, pid, None, now_ms, now_ms + within_ms, waits=waits),
        )
        return pid

    def unregister(self, name: str, key: str, pid: Pid, within_ms: int = 6_000) -> None:
        machine = self.machines[name]
        del self.holders[key][pid]
        number = self._request(machine, "free", (key, pid), pid, within_ms)
        self._call(machine, lambda names, now_ms: names.unregister(number, key, pid, now_ms, now_ms + within_ms))

    def locate(self, name: str, key: str, within_ms: int = 60_000) -> None:
        machine = self.machines[name]
        number = self._request(machine, "locate", (key,), None, within_ms)
        self._call(machine, lambda names, now_ms: names.locate(number, key, now_ms, now_ms + within_ms))

    def _call(self, machine: Machine, request: Callable[[StrongNames, int], list[Effect]]) -> None:
        names = machine.names
        assert names is not None
        self._run_event(machine, machine.life, lambda: request(names, self.clock(machine)))

    def _request(self, machine: Machine, name: str, argument: Any, pid: Pid | None, within_ms: int) -> int:
        self._count += 1
        operation = Operation(machine.name, name, argument, self.now_ms)
        self.history.append(operation)
        due_ms = self.now_ms + within_ms / machine.clock_rate
        self._requests[self._count] = Request(operation, machine.name, pid, due_ms)
        return self._count

    def _on_answer(self, machine: Machine, request: Request, value: Any) -> None:
        operation, pid = request.operation, request.pid
        if self.now_ms > request.due_ms + 3 * TICK_MS and machine.thawed_ms < operation.start:
            self.problems.append(f"{self.now_ms:.0f} ms: {operation} was answered late")
        if isinstance(value, Refusal):
            self._on_refusal(operation, pid, value.error)
            return
        operation.end = self.now_ms
        if operation.name == "locate":
            operation.answer = None if value is None else value[0]
            if value is not None:
                self._check_token(*value)
        elif operation.name == "free":
            operation.answer = True
        else:
            assert pid is not None
            self.counts["registered"] += 1
            operation.answer = True
            key = operation.argument[0]
            self.holders.setdefault(key, {})[pid] = self._claims[pid]
            self.tokens.append((operation.start, self.now_ms, key, value))
            self._check_token(pid, value)
            self._check_holders()

    def _check_token(self, pid: Pid, token: int) -> None:
        if self._token_of.setdefault(pid, token) != token:
            self.problems.append(f"{self.now_ms:.0f} ms: {pid} has the tokens {self._token_of[pid]} and {token}")

    def _on_refusal(self, operation: Operation, pid: Pid | None, error: Exception) -> None:
        if isinstance(error, AlreadyRegistered):
            self.counts["refused"] += 1
            operation.end, operation.answer = self.now_ms, False
            return
        assert isinstance(error, NoQuorum), error
        self.counts["no quorum"] += 1
        if operation.name == "register" and error.maybe and pid is not None:
            self._note_end(operation.argument[0], pid, operation.start)
        elif operation.name != "free":
            self.history.remove(operation)
