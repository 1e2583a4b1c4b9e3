"""A user's tests of a web application do not reach the store and the cluster of its settings."""

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.cluster


def test_web_tests_leave_the_real_cluster_alone(tmp_path: Path) -> None:
    """The cases are in support/django_apps/web_project. The last one looks at the real node."""
    source = Path(__file__).parents[2] / "support" / "django_apps" / "web_project"
    project = shutil.copytree(source, tmp_path / "project")
    store = str(project / "real.db")
    (project / "zmqcluster.toml").write_text(f'store = "{store}"\ntopologies = ["Local"]\n')
    environment = os.environ | {"SHOP_STORE": store, "ZMQCLUSTER_STORE": store, "ZMQCLUSTER_COOKIE": "c" * 32}
    environment["ZMQCLUSTER_RUN_DIR"] = str(tmp_path / "run")
    with socket.create_server(("127.0.0.1", 0)) as free:
        name = f"real@127.0.0.1:{free.getsockname()[1]}"
    serve = [sys.executable, "-m", "zmqcluster", "node", name, "--app", "shop:carts"]
    test = [sys.executable, "-m", "pytest", "cases.py", "-q", "--tb=short", f"--basetemp={tmp_path / 'temp'}"]
    test += ["-W", "error::pytest.PytestWarning", "--timeout=40"]
    with subprocess.Popen(serve, cwd=project, env=environment) as node:
        try:
            ended = subprocess.run(test, cwd=project, env=environment, timeout=55, check=False)
        finally:
            node.kill()
    assert ended.returncode == 0
