"""Each manifest is applied to a real control plane with the guide's commands, and its pods form one cluster."""

import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.kubernetes.control_plane import ControlPlane, eventually, missing_requirement, running_control_plane
from tests.support.kubernetes.guide import commands_of
from tests.support.kubernetes.kubelet import Kubelet
from tests.support.kubernetes.pod import Pod
from tests.support.node_process import ROOT

pytestmark = [pytest.mark.kubernetes, pytest.mark.timeout(600)]

WORKLOADS = {"statefulset": "statefulset/shop", "deployment": "deployment/shop", "api": "deployment/shop"}
DONORS = [f"donor-{number}" for number in range(3)]


@pytest.fixture(scope="module", params=["IPv4", "IPv6"])
def plane(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[ControlPlane]:
    if reason := missing_requirement():
        pytest.skip(f"no control plane here: {reason}")
    with running_control_plane(tmp_path_factory.mktemp("plane"), request.param) as plane:
        yield plane


@pytest.fixture
def kubelet(plane: ControlPlane) -> Iterator[Kubelet]:
    with Kubelet(plane, plane.enter_new_namespace()) as kubelet:
        yield kubelet


@pytest.fixture
def clone(plane: ControlPlane, tmp_path: Path) -> Path:
    """The folder of a reader, who has done what the guide says for this cluster."""
    shutil.copytree(ROOT / "deploy", tmp_path / "deploy")
    for line, _ in commands_of("IPv6") if plane.family == "IPv6" else ():
        plane.shell(line, tmp_path)
    return tmp_path


def metric(pod: Pod, series: str) -> float:
    (value,) = re.findall(rf"^{re.escape(series)} (.+)$", pod.get("/metrics")[1], re.MULTILINE)
    return float(value)


def await_cluster(kubelet: Kubelet) -> list[Pod]:
    def peers() -> list[float]:
        return [metric(pod, 'zmqcluster_nodes{state="up"}') for pod in kubelet.pods()]

    eventually(lambda: peers() == [2, 2, 2], peers)
    return kubelet.pods()


def give(pod: Pod, donor: str) -> int:
    return int(pod.execute("zmqcluster", "call", "shop/desk", "give", donor, "1"))


def deploy(kind: str, plane: ControlPlane, clone: Path) -> None:
    """Run the guide's commands up to the end of the rollout. Those of Docker are in test_image.py."""
    for line, _ in commands_of("Deploying the example"):
        if not line.startswith(("docker ", "kubectl exec ")):
            line = line.replace(WORKLOADS["statefulset"], WORKLOADS[kind])
            plane.shell(line.replace("kubernetes/statefulset", f"kubernetes/{kind}"), clone)


@pytest.mark.parametrize("kind", WORKLOADS)
def test_guide_then_one_cluster_whose_durable_workers_survive_a_rolling_update(
    kind: str, plane: ControlPlane, kubelet: Kubelet, clone: Path
) -> None:
    deploy(kind, plane, clone)
    old = await_cluster(kubelet)
    outputs = []
    for line, shown in commands_of("Deploying the example"):
        if found := re.fullmatch(r"kubectl exec shop-(\d) -- (.+)", line):
            outputs.append(old[int(found[1])].execute(*shlex.split(found[2])))
            assert not shown or outputs[-1] == shown
    assert re.search(r"^shop@\S+ +1 +up +2 ", outputs[0], re.MULTILINE), outputs[0]
    assert [give(old[0], donor) for donor in DONORS] == [1] * len(DONORS)
    containers = [pod["spec"]["containers"][0] for pod in plane.pods(kubelet.namespace)]
    assert {container["imagePullPolicy"] for container in containers} == {"IfNotPresent"}

    plane.shell(f"kubectl rollout restart {WORKLOADS[kind]} && kubectl rollout status {WORKLOADS[kind]}")
    eventually(lambda: not set(old) & set(kubelet.pods()))
    new = await_cluster(kubelet)
    assert [give(new[0], donor) for donor in DONORS] == [2] * len(DONORS)
    assert [metric(pod, "zmqcluster_alone_seconds") for pod in new] == [0, 0, 0]
    assert re.findall(r".*(?:HTTP Request| ERROR |Traceback).*", kubelet.logs()) == []


@pytest.mark.parametrize("plane", ["IPv4"], indirect=True)
def test_service_has_another_name_then_each_pod_says_that_it_is_alone(
    plane: ControlPlane, kubelet: Kubelet, clone: Path
) -> None:
    path = clone / "deploy/kubernetes/base/service.yaml"
    path.write_text(path.read_text().replace("name: shop-nodes", "name: shop-pods"))
    deploy("deployment", plane, clone)
    assert len(kubelet.pods()) == 3
    for pod in kubelet.pods():
        (line,) = eventually(lambda pod=pod: re.findall(r"WARNING .* runs alone; .*", pod.log))
        assert f"no such name; tried shop-nodes.{kubelet.namespace}.svc.cluster.local." in line
        assert metric(pod, "zmqcluster_alone_seconds") > 29
