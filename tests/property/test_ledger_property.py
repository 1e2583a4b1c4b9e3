"""Two ledgers with a connection that is cut at any moment: the receiver reports exactly the scopes that have a gap."""

from collections import deque

from hypothesis import given
from hypothesis import strategies as st

from zmqcluster.core import Histories
from zmqcluster.runtime.broadcasts.protocol.first_broadcasts import FirstBroadcasts
from zmqcluster.runtime.broadcasts.protocol.ledger import Effect, Ledger, PeerIncarnation, ReportGap, Tell
from zmqcluster.runtime.broadcasts.protocol.notices import Total

SCOPES = ["shop", "bank"]
STEP_S = 0.1  # so that no cut lasts for RETURN_S

steps = st.sampled_from([*SCOPES, "deliver", "deliver", "cut", "connect", "check"])


class Pair:
    def __init__(self) -> None:
        self.now_s = 0.0
        self.publisher = Ledger("publisher", self.now_s, FirstBroadcasts(Histories(0, 0, 0)))
        self.receiver = Ledger("receiver", self.now_s, FirstBroadcasts(Histories(0, 0, 0)))
        self.in_flight: deque[Total | str] = deque()  # a broadcast is the name of its scope
        self.lost_scopes: set[str] = set()
        self.reported_scopes: set[str] = set()
        self.connect()

    def perform(self, effects: list[Effect] | list[Tell]) -> None:
        for effect in effects:
            match effect:
                case Tell(_, Total() as total):
                    self.in_flight.append(total)
                case ReportGap(_, scope):
                    self.reported_scopes.add(scope)
                case _:
                    raise AssertionError(effect)

    def publish(self, scope: str) -> None:
        self.perform(self.publisher.on_scope_used(scope))
        self.publisher.latest_s[scope] = self.now_s
        if self.publisher.up:
            self.publisher.up["receiver"].sent[scope] += 1
            self.in_flight.append(scope)
        else:
            self.lost_scopes.add(scope)

    def deliver(self) -> None:
        if not self.in_flight:
            return
        arrived = self.in_flight.popleft()
        if isinstance(arrived, Total):
            self.perform(self.receiver.on_total("publisher", arrived, self.now_s))
        else:
            assert arrived not in self.lost_scopes - self.reported_scopes, "a broadcast has overtaken its gap"
            self.receiver.up["publisher"].received[arrived] += 1

    def cut(self) -> None:
        if self.publisher.up:
            self.lost_scopes.update(each for each in self.in_flight if isinstance(each, str))
            self.in_flight.clear()
            self.publisher.on_lost("receiver", self.now_s)
            self.receiver.on_lost("publisher", self.now_s)

    def connect(self) -> None:
        if not self.publisher.up:
            self.perform(self.publisher.on_up(PeerIncarnation("receiver", 1), 0.0, self.now_s))
            self.perform(self.receiver.on_up(PeerIncarnation("publisher", 1), 0.0, self.now_s))

    def check(self) -> None:
        self.connect()
        while self.in_flight:
            self.deliver()
        assert self.reported_scopes == self.lost_scopes
        self.reported_scopes.clear()
        self.lost_scopes.clear()


@given(st.lists(steps, min_size=20, max_size=40))
def test_a_scope_is_reported_if_and_only_if_it_has_lost_a_broadcast(steps: list[str]) -> None:
    pair = Pair()
    for step in steps:
        pair.now_s += STEP_S
        if step in SCOPES:
            pair.publish(step)
        else:
            getattr(pair, step)()
    pair.check()
    assert pair.receiver.on_tick(1_000.0) == []
