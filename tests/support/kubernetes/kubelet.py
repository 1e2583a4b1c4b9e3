"""Stand-in for the kubelet and the name server of a cluster, for one namespace of a real control plane.

    scheduled pod ──> started ──> probed, its status reported ──> deleted: preStop, SIGTERM ──> removed
    endpoint slices ──> A, AAAA and SRV records in dnsmasq

Source: the specification of DNS-based service discovery in Kubernetes, headless services.
"""

from __future__ import annotations

import compileall
import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor

from tests.support.kubernetes.control_plane import ControlPlane, Object
from tests.support.kubernetes.pod import Pod
from tests.support.node_process import ROOT

TURN_S = 0.2


class Kubelet:
    """Runs the pods in a thread, so that kubectl can wait for them. A pod that ends by itself fails the test.

    Attributes:
        started: all pods so far, with those that have ended.
    """

    def __init__(self, plane: ControlPlane, namespace: str) -> None:
        self._plane, self.namespace = plane, namespace
        self.started: list[Pod] = []
        self._running: dict[str, Pod] = {}  # by uid
        self._reported: dict[str, bool] = {}  # by uid: whether it is ready
        self._records: list[str] = []
        self._name_server: subprocess.Popen[bytes] | None = None
        self._stop = threading.Event()
        self._thread = ThreadPoolExecutor(1)

    def __enter__(self) -> Kubelet:
        compileall.compile_dir(ROOT / "zmqcluster", quiet=1)  # as in the image: a pod cannot write its bytecode
        self._outcome = self._thread.submit(self._run)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        self._thread.shutdown()
        for pod in self._running.values():
            pod.close()
        self._stop_name_server()
        print(self.logs())  # which pytest shows after a failure
        self._outcome.result()

    def pods(self) -> list[Pod]:
        """Return those that run, by name."""
        if self._outcome.done():
            self._outcome.result()
        return sorted(self._running.copy().values(), key=lambda pod: pod.name)

    def logs(self) -> str:
        return "".join(f"--- {pod.name} at {pod.address}\n{pod.log}" for pod in self.started)

    def _run(self) -> None:
        while not self._stop.wait(TURN_S):
            for found in self._plane.pods(self.namespace):
                self._sync(found)
            self._publish()

    def _sync(self, found: Object) -> None:
        uid, is_deleted = found["metadata"]["uid"], "deletionTimestamp" in found["metadata"]
        if uid not in self._running:
            self._running[uid] = Pod(self._plane, found)
            self.started.append(self._running[uid])
        pod = self._running[uid]
        if pod.exit_code is not None:
            assert is_deleted and pod.exit_code == 0, f"{pod.name} has ended with {pod.exit_code}"
            self._running.pop(uid).close()
            self._plane.request("DELETE", f"/api/v1/namespaces/{self.namespace}/pods/{pod.name}?gracePeriodSeconds=0")
            return
        if is_deleted:
            pod.terminate()
        if (is_ready := pod.passes_probes()) != self._reported.get(uid):
            self._reported[uid] = is_ready
            self._plane.report_running(found, pod.address, is_ready=is_ready)

    def _publish(self) -> None:
        path = f"/apis/discovery.k8s.io/v1/namespaces/{self.namespace}/endpointslices"
        records = sorted(record for each in self._plane.request("GET", path)["items"] for record in _records(each))
        if records != self._records or self._name_server is None:
            self._stop_name_server()  # it reads SRV records at its start only
            command = [
                "dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--user=root", "--pid-file=", "--no-resolv",
                "--no-hosts", "--local=/#/", "--log-facility=/dev/null", *records,
            ]  # fmt: skip
            self._records, self._name_server = records, subprocess.Popen(command)

    def _stop_name_server(self) -> None:
        if self._name_server:
            self._name_server.kill()
            self._name_server.wait()


def _records(found: Object) -> list[str]:
    """Return the records of an endpoint slice, as options of dnsmasq."""
    name, namespace = found["metadata"]["labels"]["kubernetes.io/service-name"], found["metadata"]["namespace"]
    service, records = f"{name}.{namespace}.svc.cluster.local", []
    for endpoint in found["endpoints"] or ():
        if endpoint["conditions"]["ready"]:
            (address,) = endpoint["addresses"]
            host = f"{endpoint.get('hostname') or re.sub('[.:]', '-', address)}.{service}"
            records += [f"--host-record={each},{address}" for each in (host, service)]
            records += [f"--srv-host={service},{host},{port['port']}" for port in found["ports"]]
    return records
