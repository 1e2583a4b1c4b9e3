"""A client whose program is newer than that of the nodes is told so."""

from functools import partial

import pytest

import zmqcluster as zc
from tests.support.layouts import both_layouts
from zmqcluster.durable.state import fields
from zmqcluster.durable.workers.follow.follower import UNDECLARED_S_MAX
from zmqcluster.testing import Simulation

pytestmark = both_layouts

KIND = "rooms of two releases"
LONG_MS = 2 * UNDECLARED_S_MAX * 1000


class OldRoom(zc.GenServer, durable=KIND):
    lines: zc.Log[str]

    @zc.call
    def say(self, text):
        self.lines.append(text)

    @zc.stream
    async def words(self):
        yield "old"


OldRoom.say.function.__qualname__, OldRoom.words.function.__qualname__ = "Room.say", "Room.words"  # as in its program
old = zc.Workers(OldRoom)
del fields._classes[KIND]  # one program cannot have both classes


class Room(zc.GenServer, durable=KIND):
    turns: zc.Log[str]

    @zc.call
    def say(self, text, loud=False):
        self.turns.append(text)

    @zc.call
    def leave(self):
        return None

    @zc.stream
    async def words(self, loud=False):
        yield "new"


new = zc.Workers(Room)


async def serve(spec):
    await zc.Supervisor.start_link([spec()])
    await zc.forever()


@pytest.fixture
def simulation():
    with Simulation(nodes=2, clients=["web"]) as simulation:
        simulation.start("a", partial(serve, old.child_spec))
        simulation.start("web", partial(serve, new.client_spec))
        simulation.run_ms(2_000)
        yield simulation


@pytest.mark.parametrize(
    ("error", "use"),
    [
        (TypeError, lambda room: room.say("hi", loud=True)),
        (TypeError, lambda room: room.say.once("key")("hi", True)),
        (TypeError, lambda room: anext(room.words(loud=True))),
        (zc.NoSuchMethod, lambda room: room.leave()),
        (zc.NoSuchMethod, lambda room: room.leave.once("key")()),
    ],
)
def test_error_names_the_node_and_the_cause(simulation, error, use):
    for _ in ("asleep", "awake"):
        with pytest.raises(error) as caught:
            simulation.run_on("web", lambda: use(new["lobby"]))
        assert simulation.full_name("a") in str(caught.value) and "another release" in str(caught.value)


def test_mistake_of_the_caller_blames_no_release(simulation):
    with pytest.raises(TypeError, match="quiet") as caught:
        simulation.run_on("web", lambda: new["lobby"].say("hi", quiet=True))
    assert "release" not in str(caught.value)


def test_call_by_pid_has_a_note(simulation):
    simulation.run_on("web", lambda: new["lobby"].say("hi"))
    [pid] = simulation.pids_by_id(old.server, lambda _: "lobby")["lobby"]
    with pytest.raises(TypeError, match=f"{simulation.full_name('a')} runs another release"):
        simulation.run_on("web", lambda: Room.at(pid).say("hi", loud=True))


def read(simulation, rooms=new, log="turns"):
    return simulation.at("web", lambda: simulation.loop.create_task(anext(getattr(rooms["lobby"], log).follow())))


def test_reader_of_an_undeclared_log_is_told(simulation, caplog):
    reading = read(simulation)
    simulation.run_ms(6_000)
    assert "declares the Log 'turns'" in caplog.text and not reading.done()
    simulation.run_ms(LONG_MS)
    with pytest.raises(zc.ConfigError, match=r"'turns'. a@.* runs other code.*\['lines'\]"):
        reading.result()


def test_reader_is_told_of_a_rename_while_it_waits(simulation):
    reading = read(simulation, old, "lines")
    simulation.run_ms(6_000)
    simulation.stop("a")
    simulation.run_ms(LONG_MS)
    assert not reading.done()  # an outage is no reason
    simulation.start("a", partial(serve, new.child_spec))
    simulation.run_ms(LONG_MS)
    assert isinstance(reading.exception(), zc.ConfigError)


def test_reader_outlasts_a_deploy_that_adds_the_log(simulation):
    reading = read(simulation)
    simulation.run_ms(30_000)
    simulation.start("b", partial(serve, new.child_spec))
    simulation.run_ms(LONG_MS)
    simulation.stop("a")
    simulation.run_on("web", lambda: new["lobby"].say("hi"))
    simulation.eventually(reading.done, 6_000)
    assert reading.result() == (0, "hi")
