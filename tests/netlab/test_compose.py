"""The setup of docs/bus/hosts.md#docker-compose. A host of the lab is a container, and a hosts file is Docker's DNS."""

import os
import re
import sys
from contextlib import ExitStack
from functools import partial
from pathlib import Path

import yaml

from tests.support.cookie import COOKIE
from tests.support.logged_program import Program
from tests.support.netlab import Host, Lab
from tests.support.netlab.namespaces import enter_host
from tests.support.readme import manual

PAGE = manual("bus/hosts.md#docker-compose")
FILES = dict(re.findall(r"^`([\w.]+)`[^\n]*:\n\n```[\w ]+\n(.*?)^```", PAGE, re.DOTALL | re.MULTILINE))
SERVICES = yaml.safe_load(re.sub(r"\$\{ZMQCLUSTER_COOKIE[^}]*\}", f"'{COOKIE}'", FILES["compose.yaml"]))["services"]
READING = r"21\.5 sensor-"


class Compose:
    """Runs services. As with Docker, the name of one resolves only while it runs."""

    def __init__(self, lab: Lab, folder: Path, stack: ExitStack) -> None:
        self._lab, self._folder, self._stack = lab, folder, stack
        self._hosts: dict[str, Host] = {}
        self.programs: list[Program] = []
        for name, text in FILES.items():
            (folder / name).write_text(text, encoding="utf-8")

    def up(self, name: str, host: Host) -> Program:
        service = SERVICES[name]
        assert service["entrypoint"] == ["python"]
        assert service.get("hostname", name) == name
        self._hosts[name] = host
        self._write_names()
        environment = {key: value for key, value in os.environ.items() if not key.startswith("ZMQCLUSTER_")}
        environment |= {"PYTHONUNBUFFERED": "1", "ZMQCLUSTER_RUN_DIR": str(self._lab.run_dir), **service["environment"]}
        enter = partial(enter_host, host.namespace, self._lab.run_dir, self._folder / "hosts")
        log = self._folder / f"{len(self.programs)}.log"
        program = Program([sys.executable, *service["command"]], self._folder, environment, log, enter)
        self._stack.callback(program.kill)
        self.programs.append(program)
        return program

    def remove(self, name: str) -> None:
        self._hosts.pop(name).unplug()
        self._write_names()

    def _write_names(self) -> None:
        lines = [f"{host.address} {name}\n" for name, host in self._hosts.items()]
        (self._folder / "hosts").write_text("127.0.0.1 localhost\n" + "".join(lines))


def test_services_meet_when_the_hub_is_late_and_when_it_moves(tmp_path: Path) -> None:
    assert SERVICES.keys() == {"hub", "sensor", "display"}
    with Lab(4) as lab, ExitStack() as stack:
        compose = Compose(lab, tmp_path, stack)
        sensor, display = compose.up("sensor", lab["a"]), compose.up("display", lab["b"])
        for early in (sensor, display):
            early.expect("can't dial hub@hub: .*its name cannot be resolved")
        hub = compose.up("hub", lab["c"])
        display.expect(READING)

        assert hub.stop() == 0
        assert hub.output() == ""
        compose.remove("hub")
        sensor.kill()  # so that no reading from before the move is taken for a new one
        compose.up("hub", lab["d"])
        second = compose.up("sensor", lab["a"])
        display.expect(f"{READING}client-{second.process.pid}-")
        for program in compose.programs:
            assert "Traceback" not in program.output()
