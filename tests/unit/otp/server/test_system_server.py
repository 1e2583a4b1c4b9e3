"""SystemServer: no request of a client ends it."""

import pytest

import zmqcluster as zc
from tests.support.running import run
from zmqcluster.otp.server.system_server import SystemServer


class Directory(SystemServer):
    @zc.call
    def is_alive(self, pid: zc.Pid) -> bool:
        return zc.is_alive(pid)

    @zc.call
    async def is_alive_later(self, pid: zc.Pid) -> bool:
        return zc.is_alive(pid)


def test_argument_of_a_wrong_type_fails_only_the_caller() -> None:
    async def main() -> None:
        directory = await Directory.start_link()
        for ask in (directory.is_alive, directory.is_alive_later):
            with pytest.raises(TypeError, match="has incorrect type"):
                await ask("no pid")  # type: ignore[arg-type]
        assert await directory.is_alive(zc.self())

    run(main)
