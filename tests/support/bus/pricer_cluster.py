"""The README's ``Pricer`` on real nodes, with a journal of the ticks that it gets, and a feed of numbered ticks."""

import os
import subprocess
import sys
import time
from contextlib import ExitStack

NODE = """
import os, sys
import zmqcluster as zc

bus = zc.AsyncBus("market")
servers = zc.ClusterSupervisor("servers")
journal = os.open("journal", os.O_WRONLY | os.O_APPEND)

def note(*words):
    os.write(journal, f"{sys.argv[1]} {' '.join(map(str, words))}\\n".encode())

class Pricer(zc.GenServer):
    async def init(self):
        self.price = "no price yet"
        note("init", os.getpid())
        await bus.on("ticks.gold", self.update, on_lagged=self.on_gap)
        await bus.on("rate", lambda rate: note("rate", rate.value))
        await bus.serve("quote", self.quote)

    @zc.cast
    def update(self, tick):
        self.price = tick.value["price"]
        note("tick", self.price)

    @zc.cast
    def on_gap(self, gap):
        note("gap", gap.count)

    @zc.call
    def quote(self):
        return f"{self.price}, says {zc.node().name}"

class Ready(zc.GenServer):
    async def init(self):
        await pricer.ensure()
        note("ready", os.getpid())

pricer = zc.Singleton(servers, "pricer", Pricer)
zc.run([bus, servers, pricer, Ready], name=f"{sys.argv[1]}@127.0.0.1", topologies=[zc.Local()])
"""

FEED = """
import sys, time
import zmqcluster as zc

bad_every = int(sys.argv[1])
with zc.Bus("market") as bus:
    bus.publish("rate", 2, retain=True)
    bus.subscribers("ticks.gold", min_count=1, timeout_s=30)
    for line in sys.stdin:
        for number in range(*map(int, line.split())):
            bus.publish("ticks.gold", {"void" if number % bad_every == bad_every - 1 else "price": number})
            if number % 10 == 0:
                time.sleep(0.001)
"""


class PricerCluster(ExitStack):
    def __init__(self, folder):
        super().__init__()
        self.nodes = {}
        self._folder = folder
        self._journal = self.enter_context((folder / "journal").open("w+"))
        self._log = self.enter_context((folder / "log").open("a"))
        self._rest = ""
        self._notes = {"init": [], "tick": [], "rate": [], "gap": [], "ready": []}
        (folder / "feed.py").write_text(FEED)

    def _run(self, *command):
        environment = {name: each for name, each in os.environ.items() if not name.startswith(("ZMQCLUSTER_", "XDG_"))}
        environment |= {"HOME": str(self._folder), "ZMQCLUSTER_RUN_DIR": str(self._folder / "run")}
        pipes = {"stdin": subprocess.PIPE, "stdout": self._log, "stderr": self._log}
        program = self.enter_context(subprocess.Popen(command, cwd=self._folder, env=environment, text=True, **pipes))
        self.callback(program.kill)
        return program

    def notes(self, word):
        """Return the node and the number of each note with this word, in order."""
        *lines, self._rest = (self._rest + self._journal.read()).split("\n")
        for line in lines:
            node, noted, number = line.split()
            self._notes[noted].append((node, int(number)))
        return self._notes[word]

    def ticks(self):
        return [number for _, number in self.notes("tick")]

    def wait_until(self, condition):
        until_s = time.monotonic() + 60
        while not condition():
            assert time.monotonic() < until_s, (self._folder / "log").read_text()[-3_000:]
            time.sleep(0.01)

    def wait_for_tick(self, number):
        self.wait_until(lambda: self.notes("tick") and self.notes("tick")[-1][1] >= number)

    def start(self, name, python=sys.executable, method="update"):
        (self._folder / f"{name}.py").write_text(NODE.replace("update", method))
        node = self.nodes[name] = self._run(python, f"{name}.py", name)
        self.wait_until(lambda: (name, node.pid) in self.notes("ready"))

    def stop(self, name):
        self.nodes[name].terminate()
        assert self.nodes.pop(name).wait(60) == 0

    def start_feed(self, bad_every, python=sys.executable):
        self._feed = self._run(python, "feed.py", str(bad_every))

    def publish(self, first, end):
        """Return at once."""
        print(first, end, file=self._feed.stdin, flush=True)
