"""A real control plane of Kubernetes: etcd, API server, controller manager and scheduler, and one machine for pods.

    network namespace without a way out:   this thread, kubectl, the control plane ── bridge "pods" ── pods

The thread that starts it is in that namespace until the end, and so are the threads and programs that it starts.
"""

from __future__ import annotations

import json
import os
import secrets
import shutil
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPSConnection
from ipaddress import ip_network
from itertools import count
from pathlib import Path
from typing import Any

from tests.support.netlab import namespaces
from tests.support.netlab.namespaces import run_command

PROGRAMS = ("kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubectl", "etcd", "dnsmasq", "openssl")
NETWORKS = {"IPv4": ("10.244.0.0/16", "10.96.0.0/24"), "IPv6": ("fd00:244::/64", "fd00:96::/112")}  # pods, services
BRIDGE, PORT = "pods", 6443
ETCD = "http://127.0.0.1:2379"
WITHIN_S = 180.0
MACHINE = {
    "metadata": {"name": "machine", "labels": {"kubernetes.io/hostname": "machine"}},
    "status": {
        "capacity": {"cpu": "1000", "memory": "1000Gi", "pods": "1000"},
        "conditions": [{"type": "Ready", "status": "True"}],
    },
}

Object = dict[str, Any]


def missing_requirement() -> str | None:
    """Return why no control plane can run on this machine, for pytest.skip; None: it can."""
    if missing := [program for program in PROGRAMS if shutil.which(program) is None]:
        return f"not in PATH: {', '.join(missing)}; see tests/README.md"
    return namespaces.missing_requirement()


def eventually[T](condition: Callable[[], T], describe: Callable[[], object] = str) -> T:
    """Return the first true result of ``condition``. An OSError counts as false: a server may still be starting."""
    deadline_s = time.monotonic() + WITHIN_S
    while True:
        try:
            if last := condition():
                return last
        except OSError as error:
            last = error
        assert time.monotonic() < deadline_s, f"still {last!r} after {WITHIN_S} s\n{describe()}"
        time.sleep(0.2)


class ControlPlane:
    """The servers, and their administrator.

    Attributes:
        address: of the API server and of the machine, on the bridge.
        authority: the certificate that clients trust.
    """

    def __init__(self, folder: Path, family: str, stack: ExitStack) -> None:
        self.folder, self.family, self._stack = folder, family, stack
        self.network = ip_network(NETWORKS[family][0])
        self.address = str(self.network[1])
        self.url = f"https://[{self.address}]:{PORT}" if family == "IPv6" else f"https://{self.address}:{PORT}"
        self.authority = folder / "api.crt"
        self._numbers = count(2)
        self._token = secrets.token_hex(16)
        self._environment = {"PATH": os.environ["PATH"], "HOME": str(folder), "KUBECONFIG": str(folder / "config")}

    # --- for tests

    def shell(self, line: str, folder: Path | None = None) -> str:
        """Run a line in which kubectl is the administrator; return its output."""
        options = {"env": self._environment, "cwd": folder or self.folder, "timeout": WITHIN_S}
        ran = subprocess.run(line, shell=True, capture_output=True, text=True, **options)
        assert (ran.returncode, ran.stderr) == (0, ""), f"{line}\n{ran.stdout}{ran.stderr}"
        return ran.stdout

    def request(self, method: str, path: str, body: Object | None = None) -> Object:
        """Ask the API server as the administrator, faster than kubectl. Raises OSError."""
        kind = "application/merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self._token}", "Content-Type": kind}
        context = ssl.create_default_context(cafile=self.authority)
        with closing(HTTPSConnection(self.address, PORT, context=context, timeout=WITHIN_S)) as connection:
            connection.request(method, path, body and json.dumps(body), headers)
            answer = connection.getresponse()
            text = answer.read().decode()
        if answer.status >= 300:
            raise OSError(f"{method} {path}: {answer.status} {text}")
        return json.loads(text) if text.startswith("{") else {"text": text}

    def enter_new_namespace(self) -> str:
        """Create a namespace that admits pods of the level "restricted" only, and make it the default of kubectl."""
        name = f"shop{next(self._numbers)}"
        labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
        self.request("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})
        eventually(lambda: self.request("GET", f"/api/v1/namespaces/{name}/serviceaccounts/default"))
        self.shell(f"kubectl config set-context --current --namespace={name}")
        return name

    def pods(self, namespace: str) -> list[Object]:
        """Return the pods that are scheduled."""
        return self.request("GET", f"/api/v1/namespaces/{namespace}/pods?fieldSelector=spec.nodeName=machine")["items"]

    def new_address(self) -> str:
        return str(self.network[next(self._numbers)])

    def report_running(self, pod: Object, address: str, *, is_ready: bool) -> None:
        """Write the status of a pod, as its kubelet would."""
        conditions = [{"type": "Ready", "status": str(is_ready)}]
        status = {"phase": "Running", "podIP": address, "podIPs": [{"ip": address}], "conditions": conditions}
        path = "/api/v1/namespaces/{namespace}/pods/{name}/status".format(**pod["metadata"])
        self.request("PATCH", path, {"status": status})

    def write_account(self, namespace: str, name: str, folder: Path, **spec: object) -> Path:
        """Write the files of a service account that are mounted into a pod, with a new token."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts/{name}/token"
        folder.mkdir(exist_ok=True)
        (folder / "token").write_text(self.request("POST", path, {"spec": spec})["status"]["token"])
        (folder / "namespace").write_text(namespace)
        shutil.copy(self.authority, folder / "ca.crt")
        return folder

    def kill_api_server(self) -> None:
        _kill(self._api_server)

    def start_api_server(self) -> None:
        self._api_server = self._run(
            "kube-apiserver", f"--bind-address={self.address}", f"--advertise-address={self.address}",
            f"--secure-port={PORT}", "--endpoint-reconciler-type=none", f"--etcd-servers={ETCD}",
            f"--service-cluster-ip-range={NETWORKS[self.family][1]}", "--cert-dir=.", "--tls-cert-file=api.crt",
            "--tls-private-key-file=api.key", "--token-auth-file=tokens.csv", "--authorization-mode=RBAC",
            f"--service-account-issuer={self.url}", "--service-account-key-file=api.key",
            "--service-account-signing-key-file=api.key", "--disable-admission-plugins=TaintNodesByCondition",
        )  # fmt: skip
        log = self.folder / "kube-apiserver.log"
        eventually(lambda: self.request("GET", "/readyz"), lambda: log.read_text()[-2_000:])

    # --- the start

    def start(self) -> None:
        run_command("ip", "link", "set", "lo", "up")
        run_command("ip", "link", "add", BRIDGE, "address", "02:00:00:00:00:01", "up", "type", "bridge")
        run_command("ip", "address", "add", *self.on_link(self.address), "dev", BRIDGE)
        self._write_credentials()
        self._run("etcd", "--data-dir=etcd", f"--listen-client-urls={ETCD}", f"--advertise-client-urls={ETCD}")
        self.start_api_server()
        common = ("--kubeconfig=config", "--secure-port=0", "--leader-elect=false")
        controllers = "--controllers=*,-node-lifecycle-controller"  # it would call a machine without a kubelet lost
        self._run("kube-controller-manager", *common, controllers, "--flex-volume-plugin-dir=volumes")
        self._run("kube-scheduler", *common)
        self.request("POST", "/api/v1/nodes", MACHINE)

    def on_link(self, address: str) -> list[str]:
        """Return an address on the bridge as ``ip address add`` takes it, usable at once."""
        return [f"{address}/{self.network.prefixlen}", *(["nodad"] if self.family == "IPv6" else [])]

    def _write_credentials(self) -> None:
        run_command(
            "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=api", "-out", str(self.authority),
            "-addext", f"subjectAltName=IP:{self.address}", "-keyout", str(self.folder / "api.key"),
        )  # fmt: skip
        (self.folder / "tokens.csv").write_text(f"{self._token},admin,admin,system:masters\n")
        config = {
            "current-context": "own",
            "contexts": [{"name": "own", "context": {"cluster": "own", "user": "admin"}}],
            "clusters": [{"name": "own", "cluster": {"server": self.url, "certificate-authority": "api.crt"}}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
        }
        (self.folder / "config").write_text(json.dumps(config))

    def _run(self, *command: str) -> subprocess.Popen[bytes]:
        with (self.folder / f"{command[0]}.log").open("ab") as log:
            process = subprocess.Popen(command, cwd=self.folder, env=self._environment, stdout=log, stderr=log)
        self._stack.callback(_kill, process)
        return process


def _kill(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()


@contextmanager
def running_control_plane(folder: Path, family: str = "IPv4") -> Iterator[ControlPlane]:
    """Run a control plane whose pods and services have addresses of this family only. Its logs are in ``folder``."""
    name = f"zckube{os.getpid()}"
    namespaces.remove_stale(r"zckube(\d+)(?:-\w+)?")
    with ExitStack() as stack:
        namespaces.add(name)
        stack.callback(namespaces.remove, name)
        stack.enter_context(namespaces.inside(name))
        plane = ControlPlane(folder, family, stack)
        plane.start()
        yield plane
