"""A busy holder of a strong name gets a real SIGSTOP in the middle of a turn."""

import os
import signal
import subprocess
import sys
import time

import pytest

import zmqcluster as zc
from tests.support.cookie import COOKIE
from tests.support.node_process import ROOT, free_name
from zmqcluster.cluster.strong_registry.protocol.voter_leases import LeaseLimits

pytestmark = pytest.mark.cluster


class Leader(zc.GenServer):
    @zc.cast
    def write(self, number: int) -> None:
        print("write", number, flush=True)
        if number == 2:  # the scheduler reads its own clock after 1, 2, 4 ... messages
            os.kill(os.getpid(), signal.SIGSTOP)


async def lead(voters: list[str]) -> None:
    names = zc.StrongRegistry("leaders", voters=voters, watchdog=False)
    await zc.Supervisor.start_link([names])
    if zc.node().name != voters[0]:
        await zc.forever()
    leader = await Leader.start(name=names.via("one", wait=True), timeout_s=None)
    zc.monitor(leader.pid)
    for number in range(100):
        leader.write(number)
    print((await zc.receive(zc.Down)).reason)


def serve() -> None:
    name, *voters = sys.argv[1:]
    zc.run(lead, voters, name=name, cookie=COOKIE, topologies=[zc.Static(voters)], timing=zc.Timing.local())


def test_no_handler_begins_when_the_process_continues_after_its_lease() -> None:
    voters = [free_name(name) for name in "ab"]
    command = [sys.executable, "-c", "from tests.cluster.names.test_paused_holder import serve; serve()"]
    holder, voter = (subprocess.Popen([*command, name, *voters], cwd=ROOT, stdout=subprocess.PIPE) for name in voters)
    try:
        assert os.WIFSTOPPED(os.waitpid(holder.pid, os.WUNTRACED)[1])
        time.sleep(LeaseLimits.of(zc.Timing.local().silence_ms).lease_ms / 1000)
        holder.send_signal(signal.SIGCONT)
        assert holder.communicate(timeout=30)[0].decode().splitlines() == ["write 0", "write 1", "write 2", "Killed()"]
    finally:
        for process in (holder, voter):
            process.kill()
            process.communicate()
