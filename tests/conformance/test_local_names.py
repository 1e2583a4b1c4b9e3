"""Local names compared with OTP, one test per rule."""

import asyncio
from typing import Any

import pytest

import zmqcluster as zc
from tests.support.running import arriving, end_of, run


class Echo(zc.GenServer):
    """Replies with the request, and keeps the casts."""

    def init(self) -> None:
        self.casts: list[Any] = []

    def handle_call(self, request: Any, caller: zc.Call) -> Any:
        return self.casts if request == "casts" else request

    def handle_cast(self, request: Any) -> None:
        self.casts.append(request)


class Names:
    """A registry written by a user, for ``Via``."""

    def __init__(self) -> None:
        self.pids: dict[str, zc.Pid] = {}

    def via(self, name: str) -> Name:
        return Name(self, name)


class Name:
    """A name in it, with the three methods of a ``Via``."""

    def __init__(self, names: Names, name: str) -> None:
        self.names, self.name = names, name

    def whereis(self) -> zc.Pid | None:
        return self.names.pids.get(self.name)

    def register(self, pid: zc.Pid) -> None:
        holder = self.names.pids.setdefault(self.name, pid)
        if holder != pid:
            raise zc.AlreadyRegistered(self.name, holder)

    def unregister(self, pid: zc.Pid) -> None:
        self.names.pids.pop(self.name, None)


def test_registered_name_is_refused_to_all_processes() -> None:
    """Source: process_SUITE:bad_register."""

    async def main() -> None:
        holder, other = zc.spawn(zc.forever), zc.spawn(zc.forever)
        zc.register("n", holder)
        for pid in (other, holder):
            with pytest.raises(zc.AlreadyRegistered) as caught:
                zc.register("n", pid)
            assert caught.value.pid == holder
        assert zc.whereis("n") == holder

    run(main)


def test_spawn_with_a_registered_name_starts_no_process() -> None:
    """Source: as for register; the name is checked before the process starts."""
    ran: list[str] = []

    async def never() -> None:
        ran.append("it ran")

    async def main() -> None:
        zc.register("n")
        with pytest.raises(zc.AlreadyRegistered):
            zc.spawn(never, name="n")
        assert await arriving() == []

    run(main)
    assert ran == []


def test_register_refuses_dead_pids_and_invalid_values() -> None:
    """Source: process_SUITE:bad_register."""

    async def main() -> None:
        pid = zc.spawn(arriving, 0)
        await end_of(pid)
        with pytest.raises(zc.NoProcessError):
            zc.register("n", pid)
        for bad in ("pid", 7):
            with pytest.raises(TypeError):
                zc.register("n", bad)  # type: ignore[arg-type]
        for bad_name in ("", None, 7):
            with pytest.raises((zc.ConfigError, TypeError)):
                zc.register(bad_name)  # type: ignore[arg-type]
        assert zc.whereis("n") is None

    run(main)


def test_name_is_free_when_the_down_arrives() -> None:
    """Source: erlang:unregister/1; names are released before DOWN goes out."""

    async def main() -> None:
        pid = zc.spawn(zc.forever, name="n")
        zc.exit(pid, "bang")
        await end_of(pid)
        zc.register("n")
        assert zc.whereis("n") == zc.self()
        zc.unregister("n")
        with pytest.raises(zc.NotRegistered):
            zc.unregister("n")

    run(main)


def test_start_send_call_cast_monitor_and_stop_accept_a_via() -> None:
    """Source: gen_server_SUITE:start via."""

    async def main() -> None:
        via = Names().via("echo")
        echo = await Echo.start(name=via)
        assert via.whereis() == echo.pid
        assert await zc.call(via, "hello") == "hello"
        zc.cast(via, "first")
        zc.send(via, "logged and dropped")
        assert await zc.call(via, "casts") == ["first"]
        with pytest.raises(zc.AlreadyStarted) as caught:
            await Echo.start(name=via)
        assert caught.value.pid == echo.pid
        ref = zc.monitor(via)
        await zc.stop(via)
        assert await zc.receive() == zc.Down(ref, echo.pid, zc.Normal())

    run(main)


def test_via_without_a_process_fails_as_an_unknown_name_does() -> None:
    """Source: gen_server:call to an unknown via name is noproc."""

    async def main() -> None:
        via = Names().via("nobody")
        with pytest.raises(zc.NotRegistered):
            zc.send(via, "x")
        with pytest.raises(zc.NoProcessError):
            await zc.call(via, "x")
        zc.cast(via, "dropped")
        with pytest.raises(zc.NoProcessError):
            await zc.stop(via)
        ref = zc.monitor(via)
        down = await zc.receive(zc.Down)
        assert (down.ref, down.reason) == (ref, zc.NoProcess())

    run(main)


@pytest.mark.parametrize("name", ["", 7, ("via", "x"), ("n", "node"), object(), zc.ClusterRegistry("r")])
def test_invalid_name_raises_config_error_before_the_start(name: Any) -> None:
    """Source: gen_server_test start_link/3."""

    async def main() -> None:
        before = zc.node().scheduler.process_count
        with pytest.raises(zc.ConfigError, match="a non-empty string or a Via"):
            await Echo.start_link(name=name)
        assert zc.node().scheduler.process_count == before

    run(main)


class SlowName(Name):
    """A name in a registry that must be asked."""

    async def register(self, pid: zc.Pid) -> None:  # type: ignore[override]
        await asyncio.sleep(0.01)
        super().register(pid)

    async def unregister(self, pid: zc.Pid) -> None:  # type: ignore[override]
        await asyncio.sleep(0.01)
        super().unregister(pid)


@pytest.mark.parametrize("end", ["raises", "stops", "is killed", "is stopped later"])
def test_via_of_a_user_when_its_server_does_not_start_or_ends_then_the_name_is_free(end: str) -> None:
    """Source: gen:init_it, which unregisters the name before it tells the parent."""

    class Server(zc.GenServer):
        async def init(self) -> Any:
            match end:
                case "raises":
                    raise ValueError
                case "stops":
                    return zc.Stop("no")
                case "is killed":
                    await asyncio.sleep(1)
            return None

    async def start(name: Name) -> None:
        if end == "is stopped later":
            await zc.stop(await Server.start(name=name))
            return
        with pytest.raises(zc.StartFailed):
            await Server.start(name=name, timeout_s=0.1)

    async def main() -> None:
        names = Names()
        await start(names.via("n"))
        assert names.pids == {}
        await start(SlowName(names, "n"))
        await asyncio.sleep(0.01)
        assert names.pids == {}

    run(main)
