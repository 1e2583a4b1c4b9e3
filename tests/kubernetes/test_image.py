"""The images of the guide are built, and a container of them is probed, called and scraped.

$BASE_IMAGE replaces the image with Python that the Dockerfile begins with. Layers stay cached: the first build compiles
for minutes.
"""

import os
import shlex
import shutil
import subprocess
from collections.abc import Iterator

import pytest

from tests.support.kubernetes.guide import commands_of
from tests.support.node_process import ROOT, free_port

ENGINE = next(filter(shutil.which, ("buildah", "podman", "docker")), "")

pytestmark = [
    pytest.mark.image,
    pytest.mark.timeout(1_800),
    pytest.mark.skipif(not ENGINE, reason="none of buildah, podman and docker is installed"),
]

# Runs in the container, so it needs no network beyond loopback.
SESSION = """
set -e
get() { python -c "import urllib.request as r; print(r.urlopen('http://$ZMQCLUSTER_HEALTH$1').read().decode())"; }
echo "user $(id -u)"
zmqcluster node --app shop:Finance &
trap 'kill $!' EXIT
until get /ready 2>/dev/null; do kill -0 $!; sleep 0.2; done
echo "total $(zmqcluster call shop/desk give aisha 10)"
get /metrics
python -c 'import zmqcluster as zc, psycopg, uvloop; zc.Kubernetes("a=b", "shop"); zc.KubernetesDNS("a", "shop")'
trap - EXIT
kill $!
wait $!
"""


def engine(*arguments: str) -> str:
    ran = subprocess.run([ENGINE, *arguments], cwd=ROOT, stdin=subprocess.DEVNULL, capture_output=True, text=True)
    assert ran.returncode == 0, ran.stdout + ran.stderr
    return ran.stdout


@pytest.fixture
def image() -> Iterator[str]:
    """Run the guide's builds, with other tags, so that the images of a developer stay."""
    base = os.environ.get("BASE_IMAGE")
    builds = [shlex.split(line) for line, _ in commands_of("Deploying the example") if line.startswith("docker ")]
    for _, build, option, tag, folder in builds:
        options = [*(["--layers"] if ENGINE == "buildah" else []), *([f"--build-arg=BASE={base}"] if base else [])]
        base = f"localhost/zmqcluster-test/{tag}"
        engine(build, *options, option, base, folder)
    assert base is not None
    yield base
    engine("rmi", base)


def run_in(image: str, script: str, settings: dict[str, str]) -> str:
    variables = [f"--env={name}={value}" for name, value in settings.items()]
    if ENGINE != "buildah":
        options = ("--rm", "--read-only", "--network=none", "--entrypoint=sh")
        return engine("run", *options, *variables, image, "-c", script)
    container = engine("from", image).strip()
    try:
        return engine("run", *variables, container, "--", "sh", "-c", script)
    finally:
        engine("rm", container)


def test_container_runs_without_root_keeps_a_durable_worker_and_is_scraped(image: str) -> None:
    name = f"shop@127.0.0.1:{free_port()}"  # buildah may use the network of this host
    settings = {"NAME": name, "HEALTH": f"127.0.0.1:{free_port()}", "STORE": "copies", "COOKIE": "of this test alone"}
    output = run_in(image, SESSION, {f"ZMQCLUSTER_{setting}": value for setting, value in settings.items()})
    assert {"user 10001", "running", "total 10"} <= set(output.splitlines())
    assert f'zmqcluster_node_info{{node="{name}"' in output
