"""Starts the programs of ``program.py`` on two hosts, injects faults, and samples what the programs use.

The driver adds what it does to a program to that program's journal, so the journals are all that the checks need.
"""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any

from tests.support.cookie import COOKIE
from tests.support.netlab import namespaces
from tests.support.netlab.lab import NAMESPACES
from tests.support.postgres_server import Server
from tests.support.process_usage import cpu_time_s, descriptors_count, private_bytes

PROGRAM = Path(__file__).with_name("program.py")
ADDRESSES = {"a": "10.77.0.1", "b": "10.77.0.2"}
HUBS = [f"hub{index}@{ADDRESSES['a']}:{7100 + index}" for index in range(2)]
# The programs of host a, in percent. Each role has at least two, and its first one is never killed or restarted.
SHARES = {"sensor": 32, "worker": 24, "display": 12, "consumer": 10, "server": 4, "producer": 4, "caller": 4}
SHARES |= {"hub": 0, "ventilator": 0, "sink": 0, "surveyor": 0}
ON_HOST_B = ["sensor", "worker", "display", "consumer"]
SOURCES = ["ventilator", "producer"]  # stop first, so that the others can finish their work
FREEZES_S = [1, 5, 15]  # within the silence timeout, within the time of a replay, and beyond it
FAULT_PAUSE_S, SCRIPT_PAUSE_S, RECOVERY_PAUSE_S, SAMPLE_PAUSE_S = 12.0, 10.0, 6.0, 10.0
SCRIPTS_MAX = 2  # at a time, so that they do not pile up on a slow host
QUIET_S = 60.0  # without faults, after the start and before the end
WITHIN_S = 180.0


def namespace(host: str) -> str:
    return f"zc{os.getpid()}x0{host}"


@contextmanager
def two_hosts() -> Iterator[str]:
    """Join two hosts by a veth pair, which is faster than the lab's switch. Yield the URL of PostgreSQL on host a."""
    namespaces.remove_stale(NAMESPACES)
    with ExitStack() as stack:
        for host in ADDRESSES:
            namespaces.add(namespace(host))
            stack.callback(namespaces.remove, namespace(host))
        pair = f"link add eth0 netns {namespace('a')} type veth peer name eth0 netns {namespace('b')}"
        namespaces.run_command("ip", *pair.split())
        for host, address in ADDRESSES.items():
            lines = f"link set lo up\naddr add {address}/24 dev eth0\nlink set eth0 up\n"
            namespaces.run_command("ip", "-n", namespace(host), "-batch", "-", text=lines)
        server = stack.enter_context(closing(Server()))
        (server.folder / "data" / "pg_hba.conf").write_text("local all all trust\nhost all all samenet trust\n")
        with namespaces.inside(namespace("a")):
            server.start(f"-c listen_addresses={ADDRESSES['a']}")
        yield f"postgresql://test@{ADDRESSES['a']}/postgres"


def note(journal: Path, event: str, **fields: Any) -> None:
    with journal.open("a") as file:
        file.write(json.dumps({"event": event, "at": time.time(), **fields}) + "\n")


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(WITHIN_S):
        while not condition():
            await asyncio.sleep(0.1)


class Program:
    """One program, through all of its runs."""

    def __init__(self, system: System, role: str, index: int, host: str) -> None:
        self.role, self.index, self.host = role, index, host
        self.name = f"{role}{index}"
        self.is_busy = False  # with a fault
        self._system = system
        self._runs = count()

    def start(self, stdin: Any = subprocess.DEVNULL) -> None:
        system = self._system
        self.journal = system.folder / f"{self.name}.{next(self._runs)}.jsonl"
        port = {"hub": 7100, "server": 7110}.get(self.role)
        node_name = f"{self.name}@{ADDRESSES[self.host]}:{port + self.index}" if port else self.name
        environment = {**system.environment, "ZMQCLUSTER_RUN_DIR": str(system.run_dirs / self.host)}
        if self.role not in ("producer", "consumer", "script", "auditor"):
            del environment["ZMQCLUSTER_STORE"]
        note(self.journal, "start", host=self.host)
        with self.journal.with_suffix(".err").open("w") as output, namespaces.inside(namespace(self.host)):
            command = [system.python, PROGRAM, self.role, node_name, self.journal]
            self.process = subprocess.Popen(
                command, env=environment, cwd=system.folder, stdin=stdin, stdout=output, stderr=output
            )
        system.processes.append(self.process)

    def signal(self, event: str, number: signal.Signals) -> None:
        note(self.journal, event)
        self.process.send_signal(number)

    async def ready(self) -> None:
        await until(lambda: '"ready"' in self.journal.read_text())

    async def ended(self) -> None:
        try:
            await until(lambda: self.process.poll() is not None)
        except TimeoutError:
            self.signal("hung", signal.SIGUSR1)  # prints its stacks
            await asyncio.sleep(1)
            self.process.kill()
        note(self.journal, "exit", code=self.process.wait())

    async def stop(self) -> None:
        self.signal("term", signal.SIGTERM)
        await self.ended()

    async def kill(self, random: Random) -> None:
        self.signal("kill", signal.SIGKILL)
        await self.ended()
        await asyncio.sleep(random.uniform(0, 3))
        self.start()
        await self.ready()

    async def freeze(self, random: Random) -> None:
        self.signal("freeze", signal.SIGSTOP)
        await asyncio.sleep(random.choice(FREEZES_S))
        self.signal("thaw", signal.SIGCONT)

    async def deploy(self, _: Random) -> None:
        await self.stop()
        self.start()
        await self.ready()


class System:
    """About ``size`` programs on host a, and four on host b. ``python`` runs them, and ``folder`` gets the journals."""

    def __init__(self, folder: Path, python: str, size: int, seed: int) -> None:
        self.folder, self.python = folder, python
        self._scripts: list[Program] = []
        self.processes: list[subprocess.Popen[bytes]] = []
        self._random = Random(seed)
        counts = Counter({role: max(2, share * size // 100) for role, share in SHARES.items()})
        self._programs = [Program(self, role, index, "a") for role in counts for index in range(counts[role])]
        self._programs += [Program(self, role, counts[role], "b") for role in ON_HOST_B]

    def run(self, duration_s: float) -> None:
        with two_hosts() as store, TemporaryDirectory(prefix="zc-") as run_dirs:
            self.run_dirs = Path(run_dirs)
            topologies = f'[{{type = "Static", names = {json.dumps(HUBS)}}}]'
            self.environment = {"PATH": os.environ["PATH"], "ZMQCLUSTER_COOKIE": COOKIE}
            self.environment |= {"ZMQCLUSTER_TOPOLOGIES": topologies, "ZMQCLUSTER_STORE": store}
            try:
                asyncio.run(self._run(duration_s))
            finally:
                for process in self.processes:
                    process.kill()
                    process.wait()

    async def _run(self, duration_s: float) -> None:
        for program in self._programs:
            program.start()
        async with asyncio.TaskGroup() as self._tasks:
            sampler = self._tasks.create_task(self._repeat(self._sample, SAMPLE_PAUSE_S))
            for program in self._programs:
                await program.ready()
            await asyncio.sleep(QUIET_S)
            faults = self._tasks.create_task(self._repeat(self._begin_fault, FAULT_PAUSE_S))
            starts = self._tasks.create_task(self._repeat(self._begin_script, SCRIPT_PAUSE_S))
            await asyncio.sleep(duration_s)
            for task in (sampler, faults, starts):
                task.cancel()
        await asyncio.sleep(QUIET_S)
        await asyncio.gather(*(each.stop() for each in self._programs if each.role in SOURCES))
        await asyncio.gather(self._audit(), asyncio.sleep(RECOVERY_PAUSE_S))
        await asyncio.gather(*(each.stop() for each in self._programs if each.role not in SOURCES))

    async def _repeat(self, step: Callable[[], None], pause_s: float) -> None:
        while True:
            step()
            await asyncio.sleep(pause_s)

    def _begin_script(self) -> None:
        if sum(each.process.returncode is None for each in self._scripts) >= SCRIPTS_MAX:
            return
        index = len(self._scripts)
        script = Program(self, "script", index, "b" if index % 7 == 6 else "a")
        script.start()
        self._scripts.append(script)
        self._tasks.create_task(script.ended())

    def _begin_fault(self) -> None:
        """Choose a role that has no fault yet, so that each role keeps a working program."""
        random = self._random
        busy_roles = {each.role for each in self._programs if each.is_busy}
        free = [each for each in self._programs if each.role not in busy_roles]
        if not free:
            return
        role = random.choice([each.role for each in free if each.index == 0 or each.host == "b"])  # those count twice
        (fault,) = random.choices([Program.kill, Program.freeze, Program.deploy], [4, 4, 1])
        victims = [each for each in free if each.role == role and (each.index or fault is Program.freeze)]
        if fault is not Program.deploy:
            is_on_b = role in ON_HOST_B and random.random() < 0.3
            victims = [victims[-1] if is_on_b else random.choice(victims)]
        victims[0].is_busy = True
        self._tasks.create_task(self._inject(fault, victims))

    async def _inject(self, fault: Callable[[Program, Random], Any], victims: list[Program]) -> None:
        for victim in victims:
            await fault(victim, self._random)
        await asyncio.sleep(RECOVERY_PAUSE_S)
        victims[0].is_busy = False

    def _sample(self) -> None:
        usage = {}
        for program in self._programs:
            pid = program.process.pid
            with suppress(OSError, ValueError):  # it is between two runs
                usage[program.journal.stem] = [private_bytes(pid), descriptors_count(pid), cpu_time_s(pid)]
        files = {host: sum(len(names) for _, _, names in os.walk(self.run_dirs / host)) for host in ADDRESSES}
        note(self.folder / "samples", "sample", usage=usage, files=files, load=os.getloadavg()[0])

    async def _audit(self) -> None:
        """Wait until the stored queue is empty, and ask for the state of each order that should have failed."""
        journals = [*self.folder.glob("producer*.jsonl")]
        events = [json.loads(line) for journal in journals for line in journal.read_text().splitlines()]
        ids = self.folder / "bad_orders"
        ids.write_text("".join(f"{each['id']}\n" for each in events if each["event"] == "enqueued" and each["flaw"]))
        auditor = Program(self, "auditor", 0, "a")
        with ids.open() as stdin:
            auditor.start(stdin)
        await auditor.ended()
