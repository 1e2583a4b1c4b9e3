"""A pod as a process in Linux namespaces, with what its spec and a kubelet give it.

It has the command, the environment, an address, resolv.conf, hosts, the service account and a read-only root file
system, and it is process 1. In place of the image it runs this checkout, as root.
"""

from __future__ import annotations

import base64
import os
import re
import signal
import subprocess
import sys
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

from tests.support.kubernetes.control_plane import BRIDGE, PORT, WITHIN_S, ControlPlane, Object
from tests.support.netlab import namespaces
from tests.support.netlab.namespaces import run_command
from tests.support.node_process import ROOT

APP = ROOT / "deploy/kubernetes/shop"
ENTRYPOINT = (sys.executable, "-m", "zmqcluster")
# Runs in the pod's folder and its own mount namespace. /etc/resolv.conf may be a link into /run.
SET_UP = """
set -e
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
for file in resolv.conf hosts; do
    target=$(readlink -m /etc/$file)
    [ -e "$target" ] || install -D /dev/null "$target"
    mount --bind $file "$target"
done
if [ -d serviceaccount ]; then mkdir -p /run/secrets/kubernetes.io; cp -r serviceaccount /run/secrets/kubernetes.io; fi
hostname -F hostname
if [ -e read-only ]; then mount -o remount,bind,ro /; fi
cd "$0"
exec "$@"
"""


class Pod:
    """Runs the only container of ``found``, a pod as the API server has it."""

    def __init__(self, plane: ControlPlane, found: Object) -> None:
        self._plane, self._spec = plane, found["spec"]
        (self._container,) = self._spec["containers"]
        self.name, self._namespace = found["metadata"]["name"], found["metadata"]["namespace"]
        self.address = plane.new_address()
        self._folder = plane.folder / found["metadata"]["uid"]
        self._link = f"v{found['metadata']['uid'][:8]}"
        self._network = f"zckube{os.getpid()}-{self._link}"
        self._environment = self._variables()
        self._pre_stop: subprocess.Popen[str] | None = None
        self._is_signalled = False
        self._write_files()
        self._connect()
        own = ("unshare", "--mount", "--uts", "--ipc", "--pid", "--fork", "--kill-child", "--mount-proc")
        command = ["ip", "netns", "exec", self._network, *own, "sh", "-c", SET_UP, APP, *ENTRYPOINT]
        with (self._folder / "log").open("wb") as log:
            options = {"cwd": self._folder, "env": self._environment, "stdout": log, "stderr": log}
            self._process = subprocess.Popen([*command, *self._container["args"]], **options)

    @property
    def log(self) -> str:
        return (self._folder / "log").read_text()

    @property
    def exit_code(self) -> int | None:
        return self._process.poll()

    def get(self, path: str, port_name: str = "health") -> tuple[int, str]:
        """Send a request from the machine to the pod's address. Raises OSError."""
        (port,) = (each["containerPort"] for each in self._container["ports"] if each["name"] == port_name)
        with closing(HTTPConnection(self.address, port, timeout=10)) as connection:
            connection.request("GET", path)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()

    def passes_probes(self) -> bool:
        probes = (self._container[f"{kind}Probe"]["httpGet"] for kind in ("startup", "liveness", "readiness"))
        try:
            return all(self.get(probe["path"], probe["port"])[0] == 200 for probe in probes)
        except OSError:
            return False

    def execute(self, *command: str) -> str:
        """Do what ``kubectl exec`` does; return the output."""
        with self._start_inside(*command) as process:
            output, errors = process.communicate(timeout=WITHIN_S)
        assert process.returncode == 0, output + errors
        return output

    def terminate(self) -> None:
        """Take the next step, without waiting: the preStop hook, and after its end SIGTERM."""
        if self._pre_stop is None:
            self._pre_stop = self._start_inside(*self._container["lifecycle"]["preStop"]["exec"]["command"])
        elif self._pre_stop.poll() is not None and not self._is_signalled:
            self._is_signalled = True
            os.kill(self._first_process(), signal.SIGTERM)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()
        if self._pre_stop:
            self._pre_stop.communicate()
        namespaces.remove(self._network)

    def _first_process(self) -> int:
        return int(Path(f"/proc/{self._process.pid}/task/{self._process.pid}/children").read_text())

    def _start_inside(self, program: str, *arguments: str) -> subprocess.Popen[str]:
        enter = ("nsenter", f"--target={self._first_process()}", "--all", "--wd")
        command = [*enter, *(ENTRYPOINT if program == "zmqcluster" else [program]), *arguments]
        options = {"env": self._environment, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        return subprocess.Popen(command, text=True, **options)

    # --- what the pod gets

    def _variables(self) -> dict[str, str]:
        fields = {"status.podIP": self.address, "metadata.name": self.name, "metadata.namespace": self._namespace}
        found = {"PATH": os.environ["PATH"], "HOME": "/", "PYTHONPATH": f"{APP}:{ROOT}", "PYTHONUNBUFFERED": "1"}
        found |= {"KUBERNETES_SERVICE_HOST": self._plane.address, "KUBERNETES_SERVICE_PORT": str(PORT)}
        for variable in self._container["env"]:
            match variable:
                case {"value": text}:
                    value = re.sub(r"\$\((\w+)\)", lambda name: found[name[1]], text)
                case {"valueFrom": {"fieldRef": {"fieldPath": path}}}:
                    value = fields[path]
                case _:
                    source = variable["valueFrom"]["secretKeyRef"]
                    path = f"/api/v1/namespaces/{self._namespace}/secrets/{source['name']}"
                    value = base64.b64decode(self._plane.request("GET", path)["data"][source["key"]]).decode()
            found[variable["name"]] = value
        return found

    def _write_files(self) -> None:
        self._folder.mkdir()
        hostname, domain = self._spec.get("hostname", self.name), f"{self._namespace}.svc.cluster.local"
        full_name = f"{hostname}.{self._spec['subdomain']}.{domain} " if "subdomain" in self._spec else ""
        search = f"{domain} svc.cluster.local cluster.local"
        files = {
            "hostname": hostname,
            "hosts": f"127.0.0.1 localhost\n::1 localhost\n{self.address} {full_name}{hostname}\n",
            "resolv.conf": f"search {search}\nnameserver {self._plane.address}\noptions ndots:5\n",
        }
        if self._container["securityContext"].get("readOnlyRootFilesystem"):
            files["read-only"] = ""
        for name, text in files.items():
            (self._folder / name).write_text(text)
        if any(each["mountPath"].endswith("/serviceaccount") for each in self._container.get("volumeMounts", ())):
            account = self._spec["serviceAccountName"]
            self._plane.write_account(self._namespace, account, self._folder / "serviceaccount")

    def _connect(self) -> None:
        namespaces.add(self._network)
        peer = ("peer", "name", "eth0", "netns", self._network)
        run_command("ip", "link", "add", "name", self._link, "master", BRIDGE, "up", "type", "veth", *peer)
        address = " ".join(self._plane.on_link(self.address))
        lines = f"link set lo up\nlink set eth0 up\naddress add {address} dev eth0\n"
        run_command("ip", "-netns", self._network, "-batch", "-", text=lines)
