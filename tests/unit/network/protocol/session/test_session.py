"""Session state machine: the actions in each state, and the inputs that it ignores."""

from dataclasses import replace

import pytest

from tests.support.protocols.sessions import (
    A_LINK,
    B_LINK,
    FROM_B,
    HALF,
    SETUP_MS,
    VERIFY_MS,
    A,
    B,
    description,
    hello,
    hello_sent,
    names,
    ready,
    session,
    up,
    welcome,
    welcome_sent,
)
from zmqcluster.network.protocol.session import handshake, nodedown_reasons
from zmqcluster.network.protocol.session.handshake import (
    Control,
    Goodbye,
    GoodbyeAck,
    Hello,
    Neighbour,
    Neighbours,
    Ready,
    Refused,
    Welcome,
)
from zmqcluster.network.protocol.session.session import Session, State
from zmqcluster.network.protocol.session.session_events import (
    CloseDial,
    ConnectFailed,
    ConnectRequested,
    DialConnected,
    DialLost,
    EndRequested,
    LeaveRequested,
    LogRefusal,
    NeighboursReceived,
    OpenDial,
    SendBack,
    SendControl,
    SessionDown,
    SessionUp,
)

EPOCH = HALF ^ 7
TWO = (B_LINK, "tcp://10.0.0.2:7200")

# --- set-up


def test_connect_then_hello_welcome_up() -> None:
    a = session()
    assert a.on(ConnectRequested((B_LINK,)), 0) == [OpenDial(B_LINK)]
    assert a.on(DialConnected(), 1) == [SendControl(Hello(description(A), B, HALF, 1))]
    assert a.on(welcome(), 2, FROM_B) == [
        SendControl(Ready(A, EPOCH)),
        SessionUp(EPOCH, FROM_B, description(), 1),
    ]
    assert a.state is State.UP


def test_hello_then_dial_back_welcome_and_up_at_ready() -> None:
    a = session()
    assert a.on(hello(), 0, FROM_B) == [CloseDial(), OpenDial(B_LINK)]
    assert a.on(DialConnected(), 1) == [SendControl(Welcome(description(A), B, HALF, 1, 7))]
    assert a.on(Ready(B, EPOCH), 2, FROM_B) == [SessionUp(EPOCH, FROM_B, description(), 1)]


@pytest.mark.parametrize("confirmation", ["ready", "welcome"])
def test_hello_after_our_hello_then_the_dialled_connection_carries_the_welcome_too(confirmation: str) -> None:
    a = hello_sent()
    assert a.on(hello(), 0, FROM_B) == [SendControl(Welcome(description(A), B, HALF, 1, 7))]
    confirmed: Control = Ready(B, EPOCH) if confirmation == "ready" else welcome()
    assert names(a.on(confirmed, 1, FROM_B))[-1] == "SessionUp"
    assert a.epoch == EPOCH


def test_hello_while_dialling_then_the_dial_carries_the_welcome() -> None:
    a = session()
    a.on(ConnectRequested((A_LINK,)), 0)
    assert a.on(hello(), 0, FROM_B) == []
    assert names(a.on(DialConnected(), 1)) == ["SendControl Welcome"]
    assert a.state is State.WELCOME_SENT


def test_hello_while_dialling_then_its_endpoints_are_dialled_too() -> None:
    a = session()
    a.on(ConnectRequested(("tcp://10.9.9.9:7100",)), 0)
    a.on(hello(), 0, FROM_B)
    assert a.on(DialLost("nobody listens there"), 1) == [CloseDial(), OpenDial(B_LINK)]


# --- endpoints and timeouts


def test_dial_lost_then_next_endpoint_then_failed() -> None:
    a = session()
    assert a.on(ConnectRequested(TWO), 0) == [OpenDial(TWO[0])]
    assert a.on(DialLost("nobody listens there"), 1) == [CloseDial(), OpenDial(TWO[1])]
    assert a.on(DialLost("nobody listens there"), 2) == [CloseDial(), ConnectFailed("nobody listens there")]
    assert a.state is State.IDLE


def test_dial_without_answer_then_each_endpoint_has_its_share_of_the_time() -> None:
    a = session()
    a.on(ConnectRequested(TWO), 0)
    assert a.deadline_ms() == SETUP_MS // 2
    assert a.on_tick(SETUP_MS // 2 - 1) == []
    assert a.on_tick(SETUP_MS // 2) == [CloseDial(), OpenDial(TWO[1])]
    assert names(a.on_tick(SETUP_MS)) == ["CloseDial", "ConnectFailed"]
    assert a.deadline_ms() is None


def test_dial_without_answer_is_retried_until_the_timeout() -> None:
    """As after a cut: TCP would double its wait."""
    a = session(dial_ms=SETUP_MS // 3)
    a.on(ConnectRequested(TWO[:1]), 0)
    for number in (1, 2):
        assert a.on_tick(number * SETUP_MS // 3) == [CloseDial(), OpenDial(TWO[0])]
    assert names(a.on_tick(SETUP_MS)) == ["CloseDial", "ConnectFailed"]


def test_connect_without_endpoints_then_failed() -> None:
    assert names(session().on(ConnectRequested(()), 0)) == ["CloseDial", "ConnectFailed"]


def test_hello_without_answer_then_failed_at_the_end_of_the_setup_time() -> None:
    a = hello_sent()
    assert a.on_tick(SETUP_MS - 1) == []
    assert names(a.on_tick(SETUP_MS)) == ["CloseDial", "ConnectFailed"]


def test_hello_to_a_node_whose_loop_hangs_then_it_is_repeated_on_the_same_connection() -> None:
    """Its loop closes no connection: one for each attempt would fill its memory."""
    a = up()
    a.on(EndRequested(nodedown_reasons.HUNG), 0)
    a.on(ConnectRequested((B_LINK,)), 0)
    a.on(DialConnected(), 0)
    for attempt in (3, 4, 5):
        now_ms = SETUP_MS * (attempt - 2)
        assert a.on_tick(now_ms - 1) == []
        again = SendControl(Hello(description(A), B, HALF + 1, attempt))
        assert a.on_tick(now_ms) == [ConnectFailed("no answer in time"), again]
    assert names(a.on(welcome(8, 2, echo=HALF + 1), 4 * SETUP_MS, FROM_B)) == ["SendControl Ready", "SessionUp"]
    a.on(EndRequested(nodedown_reasons.SILENCE), 0)
    a.on(ConnectRequested((B_LINK,)), 0)
    a.on(DialConnected(), 0)
    assert names(a.on_tick(SETUP_MS)) == ["CloseDial", "ConnectFailed"]


def test_hello_to_a_node_whose_loop_hangs_when_the_connection_breaks_then_failed() -> None:
    a = up()
    a.on(EndRequested(nodedown_reasons.HUNG), 0)
    a.on(ConnectRequested((B_LINK,)), 0)
    a.on(DialConnected(), 0)
    a.on_tick(SETUP_MS)
    assert a.on(DialLost("broke"), SETUP_MS + 1) == [CloseDial(), ConnectFailed("broke")]
    assert a.state is State.IDLE


def test_dial_back_fails_then_the_peer_gets_the_reason() -> None:
    a = session()
    a.on(hello(), 0, FROM_B)
    refused = Refused(7, handshake.UNREACHABLE, f"{A} can't dial back: nobody listens there")
    assert a.on(DialLost("nobody listens there"), 1) == [
        SendBack(FROM_B, refused),
        CloseDial(),
        ConnectFailed("nobody listens there"),
    ]


def test_node_stops_while_it_dials_back_then_the_peer_is_not_blamed() -> None:
    a = session()
    a.on(hello(), 0, FROM_B)
    notice = SendBack(FROM_B, Refused(7, handshake.ENDED))
    assert a.on(EndRequested(nodedown_reasons.STOPPED), 1) == [notice, CloseDial(), ConnectFailed("stopped")]


def test_welcome_without_ready_then_the_attempt_ends_and_the_peer_is_informed() -> None:
    a = welcome_sent()
    assert a.on_tick(SETUP_MS) == [
        SendControl(Refused(7, handshake.ENDED)),
        CloseDial(lingers=True),
        ConnectFailed("no answer in time"),
    ]


def test_welcome_is_lost_with_the_connection_then_the_peer_is_informed_on_its_own() -> None:
    notice = SendBack(FROM_B, Refused(7, handshake.ENDED))
    assert welcome_sent().on(DialLost("broke"), 1) == [notice, CloseDial(), ConnectFailed("broke")]
    assert names(hello_sent().on(Refused(HALF, handshake.ENDED), 2)) == ["CloseDial", "ConnectFailed"]


def test_ready_is_lost_with_the_connection_then_the_peer_does_not_wait_for_it() -> None:
    ended = Refused(EPOCH, handshake.ENDED)
    assert up().on(DialLost("broke"), 5) == [
        SendBack(FROM_B, ended),
        CloseDial(),
        SessionDown(nodedown_reasons.CONNECTION_CLOSED),
    ]
    assert names(welcome_sent().on(ended, 6)) == ["CloseDial", "ConnectFailed"]


# --- refusals

REFUSED_HELLOS = {
    handshake.WRONG_CLUSTER: hello(node=description(cluster="other")),
    handshake.WRONG_NAME: hello(to="c@10.0.0.1:7100"),
    handshake.OWN_NAME: hello(node=description(A)),
    handshake.NO_COMMON_VERSION: hello(node=description(versions=(2, 3))),
}


@pytest.mark.parametrize("reason", REFUSED_HELLOS)
def test_hello_that_is_refused_then_logged_and_no_state_changes(reason: str) -> None:
    a = session()
    actions = a.on(REFUSED_HELLOS[reason], 0, FROM_B)
    assert names(actions) == ["SendBack Refused", "LogRefusal"]
    sent, logged = actions
    assert isinstance(sent, SendBack) and isinstance(sent.message, Refused)
    assert (sent.source, sent.message.epoch, sent.message.reason) == (FROM_B, 7, reason)
    assert logged == LogRefusal(sent.message, by_peer=False)
    assert a.state is State.IDLE and a.offers.last is None


@pytest.mark.parametrize("reason", REFUSED_HELLOS)
def test_hello_that_is_refused_while_up_then_the_session_continues(reason: str) -> None:
    a = up()
    assert names(a.on(REFUSED_HELLOS[reason], 0, b"another")) == ["SendBack Refused", "LogRefusal"]
    assert a.state is State.UP and a.epoch == EPOCH


def test_refused_by_the_peer_then_failed_with_its_reason() -> None:
    a = hello_sent()
    refused = Refused(HALF, handshake.WRONG_CLUSTER, "this is cluster 'x'")
    assert a.on(refused, 1) == [
        LogRefusal(refused, by_peer=True),
        CloseDial(),
        ConnectFailed("refused: this is cluster 'x'"),
    ]


def test_refused_of_another_attempt_then_ignored() -> None:
    a = hello_sent()
    assert a.on(Refused(HALF + 1, handshake.STALE), 1) == []
    assert a.state is State.HELLO_SENT


def test_refused_by_a_peer_that_leaves_then_not_logged_and_has_left() -> None:
    a = hello_sent()
    assert names(a.on(Refused(HALF, handshake.LEAVING), 1)) == ["CloseDial", "ConnectFailed"]
    assert a.has_left


def test_welcome_from_another_cluster_then_refused_and_failed() -> None:
    a = hello_sent()
    actions = a.on(welcome(node=description(cluster="other")), 1, FROM_B)
    assert names(actions) == ["SendBack Refused", "LogRefusal", "CloseDial", "ConnectFailed"]


def test_welcome_of_another_attempt_then_refused_as_stale() -> None:
    a = hello_sent()
    assert a.on(welcome(echo=HALF - 1), 1, FROM_B) == [SendBack(FROM_B, Refused(7, handshake.STALE))]
    assert a.state is State.HELLO_SENT


def test_ready_of_another_epoch_or_connection_then_not_up() -> None:
    a = welcome_sent()
    assert a.on(Ready(B, EPOCH + 1), 1, FROM_B) == []
    assert a.on(Ready(B, EPOCH), 1, b"another") == []
    assert a.state is State.WELCOME_SENT


# --- a session ends and another begins


@pytest.mark.parametrize(
    ("incarnation", "reason"),
    [(1, nodedown_reasons.CONNECTION_CLOSED), (2, nodedown_reasons.INCARNATION)],
    ids=["reconnect", "restart"],
)
def test_hello_while_up_then_down_before_the_peer_is_dialled_again(incarnation: int, reason: str) -> None:
    a = up()
    again = hello(8, 2, node=description(incarnation=incarnation))
    assert a.on(again, 5, b"new") == [CloseDial(), SessionDown(reason), OpenDial(B_LINK)]
    assert names(a.on(DialConnected(), 6)) == ["SendControl Welcome"]
    assert a.on(ready(a), 7, b"new") == [SessionUp((HALF + 1) ^ 8, b"new", again.node, 1)]


def test_hello_of_another_incarnation_at_another_address_while_up_then_name_taken() -> None:
    a = up()
    second = replace(description(incarnation=2), endpoints=("ipc:///run/b.ipc", "tcp://10.0.0.9:7100"))
    refused = Refused(8, handshake.NAME_TAKEN, f"{B} is connected already, from {B_LINK}")
    assert a.on(hello(8, 1, node=second), 5, b"new") == [SendBack(b"new", refused), LogRefusal(refused, by_peer=False)]
    assert a.state is State.UP and a.epoch == EPOCH
    a.on(DialLost("broke"), 6)
    assert names(a.on(hello(9, 2, node=second), 7, b"new")) == ["CloseDial", "OpenDial"]


@pytest.mark.parametrize("endpoints", [(B_LINK, "tcp://x"), ("ipc:///run/b.ipc",), ()])
def test_hello_of_another_incarnation_at_the_same_address_then_it_replaces_the_first(
    endpoints: tuple[str, ...],
) -> None:
    a = up()
    again = replace(description(incarnation=2), endpoints=endpoints)
    assert SessionDown(nodedown_reasons.INCARNATION) in a.on(hello(8, 1, node=again), 5, b"new")


def test_hello_of_a_twin_while_heartbeats_arrive_then_name_taken() -> None:
    """Two hosts with one configuration: else each Hello would end the session with the other node."""
    a = up(has_heartbeat=True)
    refused = Refused(8, handshake.NAME_TAKEN, f"{B} is connected already, and is alive: do two nodes have this name?")
    twin = hello(8, 1, node=description(incarnation=2))
    assert a.on(twin, 5, b"new") == [SendBack(b"new", refused), LogRefusal(refused, by_peer=False)]
    assert a.state is State.UP and a.epoch == EPOCH
    assert SessionDown(nodedown_reasons.CONNECTION_CLOSED) in a.on(
        hello(9, 2), 6, b"new"
    )  # the first node itself, which has lost the session


def test_neighbours_then_reported_only_if_they_belong_to_this_session() -> None:
    a = up()
    nodes = (Neighbour("c@10.0.0.3", 1, ()),)
    assert a.on(Neighbours(EPOCH, nodes), 1, FROM_B) == [NeighboursReceived(nodes)]
    assert a.on(Neighbours(EPOCH + 1, nodes), 1, FROM_B) == a.on(Neighbours(EPOCH, nodes), 1, b"another") == []
    assert welcome_sent().on(Neighbours(EPOCH, nodes), 1, FROM_B) == []


@pytest.mark.parametrize("make", [up, welcome_sent])
def test_hello_that_arrives_after_a_later_one_then_ignored(make: type) -> None:
    a = make()
    state = a.state
    assert a.on(hello(6, 1), 1, b"old") == []
    assert a.on(hello(6, 0), 1, b"old") == []
    assert a.state is state


def up_with(a: Session, incarnation: int, now_ms: int = 1) -> None:
    """Bring the session up, by a Hello of this incarnation."""
    a.on(hello(incarnation, 1, node=description(incarnation=incarnation)), now_ms, FROM_B)
    a.on(DialConnected(), now_ms)
    a.on(ready(a), now_ms, FROM_B)
    assert a.state is State.UP


def test_hello_of_an_incarnation_that_was_replaced_then_refused() -> None:
    a = up()
    up_with(a, 2)
    sent = a.on(hello(9, 3, node=description(incarnation=1)), 2, b"old")[0]
    assert isinstance(sent, SendBack) and isinstance(sent.message, Refused)
    assert sent.message.reason == handshake.EARLIER_INCARNATION
    assert a.state is State.UP


def test_hello_of_an_earlier_incarnation_that_was_delayed_then_the_session_stays() -> None:
    """It was delayed by a cut, and b has died since."""
    a = session()
    up_with(a, 3)
    late = hello(9, 9, node=description(incarnation=2))
    assert a.on(late, 2, b"old") == [SendBack(b"old", Refused(9, handshake.STALE))]
    assert a.state is State.UP
    a.on(DialLost("broke"), 3)
    assert OpenDial(B_LINK) in a.on(late, 4, b"old")
    assert names(a.on(hello(10, 2, node=description(incarnation=3)), 5, FROM_B)) == ["CloseDial", "OpenDial"]


def test_restart_with_an_earlier_clock_is_accepted_after_the_old_session() -> None:
    a = session()
    up_with(a, 3)
    restarted = description(incarnation=2)
    assert names(a.on(hello(9, 1, node=restarted), 2, b"new")) == ["SendBack Refused"]
    a.on(EndRequested(nodedown_reasons.SILENCE), 3)
    up_with(a, 2, 4)
    assert a.offers.replaced == [3]


def test_many_restarts_then_the_last_incarnations_are_remembered() -> None:
    a = session()
    for incarnation in range(1, 21):
        up_with(a, incarnation)
    assert a.offers.replaced == list(range(12, 20))


ENDS: dict[str, tuple[object, list[str], str]] = {
    "our connection broke": (
        DialLost("broke"),
        ["SendBack Refused", "CloseDial", "SessionDown"],
        nodedown_reasons.CONNECTION_CLOSED,
    ),
    "the peer ended it": (
        Refused(EPOCH, handshake.ENDED),
        ["CloseDial", "SessionDown"],
        nodedown_reasons.CONNECTION_CLOSED,
    ),
    "the peer refused our half": (
        Refused(HALF, handshake.ENDED),
        ["CloseDial", "SessionDown"],
        nodedown_reasons.CONNECTION_CLOSED,
    ),
    "disconnect": (
        EndRequested(nodedown_reasons.DISCONNECT),
        ["SendControl Refused", "CloseDial", "SessionDown"],
        nodedown_reasons.DISCONNECT,
    ),
    "silence": (
        EndRequested(nodedown_reasons.SILENCE),
        ["SendControl Refused", "CloseDial", "SessionDown"],
        nodedown_reasons.SILENCE,
    ),
    "goodbye": (Goodbye(EPOCH), ["SendControl GoodbyeAck", "CloseDial", "SessionDown"], nodedown_reasons.LEFT),
}


@pytest.mark.parametrize("end", ENDS)
def test_end_while_up_then_down_with_its_reason(end: str) -> None:
    event, expected, reason = ENDS[end]
    a = up()
    actions = a.on(event, 5, FROM_B)
    assert names(actions) == expected
    assert actions[-1] == SessionDown(reason)
    assert a.state is State.IDLE and a.has_left is (end == "goodbye")


@pytest.mark.parametrize("make", [session, hello_sent, welcome_sent])
def test_end_without_a_session_then_no_down(make: type) -> None:
    actions = make().on(EndRequested(nodedown_reasons.DISCONNECT), 5)
    assert "SessionDown" not in names(actions)


@pytest.mark.parametrize("message", [Refused(1, handshake.ENDED), Goodbye(1), GoodbyeAck(1), Ready(B, 1)])
def test_message_of_another_session_while_up_then_ignored(message: Control) -> None:
    a = up()
    assert a.on(message, 5, FROM_B) == []
    assert a.state is State.UP


def test_up_then_ready_is_repeated() -> None:
    a = up()
    assert a.on_tick(VERIFY_MS - 1) == []
    assert a.on_tick(VERIFY_MS) == [SendControl(Ready(A, EPOCH))]
    assert a.deadline_ms() == 2 * VERIFY_MS


def test_ready_of_a_session_that_ended_here_then_connect_again() -> None:
    a = up()
    a.on(DialLost("broke"), 10)
    assert a.on(Ready(B, EPOCH), 11, FROM_B) == []  # it was sent before the session ended
    assert a.on(Ready(B, EPOCH), 10 + VERIFY_MS, FROM_B) == [OpenDial(B_LINK)]


def test_ready_of_an_unknown_session_then_ignored() -> None:
    assert session().on(Ready(B, EPOCH), 5, FROM_B) == []


# --- leaving


def test_leave_then_goodbye_and_down_at_its_acknowledgement() -> None:
    a = up()
    assert a.on(LeaveRequested(), 5) == [SendControl(Goodbye(EPOCH))]
    assert a.on(GoodbyeAck(EPOCH + 1), 6) == []
    assert a.on(GoodbyeAck(EPOCH), 6) == [CloseDial(), SessionDown(nodedown_reasons.STOPPED)]


@pytest.mark.parametrize(
    "event", [DialLost("broke"), EndRequested(nodedown_reasons.STOPPED), Refused(EPOCH, handshake.ENDED)]
)
def test_leave_without_acknowledgement_then_down_too(event: object) -> None:
    a = up()
    a.on(LeaveRequested(), 5)
    assert a.on(event, 6) == [CloseDial(), SessionDown(nodedown_reasons.STOPPED)]


def test_both_leave_then_each_acknowledges() -> None:
    a = up()
    a.on(LeaveRequested(), 5)
    assert a.on(Goodbye(EPOCH), 6) == [SendControl(GoodbyeAck(EPOCH))]
    assert a.state is State.LEAVING


def test_hello_while_leaving_then_refused() -> None:
    a = up()
    a.on(LeaveRequested(), 5)
    assert a.on(hello(8, 2), 6, FROM_B) == [SendBack(FROM_B, Refused(8, handshake.LEAVING))]


def test_peer_that_left_when_it_comes_back_then_it_has_no_longer_left() -> None:
    a = up()
    a.on(Goodbye(EPOCH), 5)
    assert a.has_left
    a.on(hello(8, 2), 6, FROM_B)
    assert not a.has_left


# --- the table


@pytest.mark.parametrize("make", [session, hello_sent, welcome_sent, up])
def test_unknown_input_then_ignored(make: type) -> None:
    a = make()
    state = a.state
    assert a.on(object(), 5) == []
    assert a.state is state
