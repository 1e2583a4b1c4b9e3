"""A wheel has the files of our web pages, which stay small, and its applications serve them."""

import os
import subprocess
import sys
import zlib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PAGES = ("tools/web/shared", "tools/lab/page", "tools/dashboard/page", "django/templates/admin/zmqcluster")
PACKED_BYTES_MAX = 100_000
FETCH = """
import re
from starlette.testclient import TestClient
from zmqcluster.tools.dashboard.application import dashboard_app
from zmqcluster.tools.lab.app import lab_app
for app in dashboard_app(), lab_app({}, 5):
    client = TestClient(app)
    page = client.get("/").raise_for_status().text
    for path in re.findall(r'(?:href|src)="([a-z/.]+)"', page):
        client.get(path).raise_for_status()
        print(path)
"""


@pytest.fixture(scope="module")
def installed(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a folder with the package as a wheel has it."""
    folder = tmp_path_factory.mktemp("wheel")
    command = [sys.executable, "setup.py", "--quiet", "build_py", "--build-lib", str(folder)]
    subprocess.run(command, cwd=ROOT, check=True, capture_output=True)
    for compiled in (ROOT / "zmqcluster").rglob("*.so"):
        (folder / compiled.relative_to(ROOT)).symlink_to(compiled)
    return folder


def test_wheel_has_the_pages(installed: Path) -> None:
    files = [path for folder in PAGES for path in (ROOT / "zmqcluster" / folder).iterdir()]
    built = [installed / path.relative_to(ROOT) for path in files]
    assert [path.name for path in built if not path.exists()] == []
    assert sum(len(zlib.compress(path.read_bytes())) for path in built) < PACKED_BYTES_MAX


@pytest.mark.always
def test_installed_package_serves_the_pages(installed: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": str(installed)}
    command = [sys.executable, "-c", FETCH]
    served = subprocess.run(command, cwd=installed, env=environment, check=True, capture_output=True, text=True).stdout
    assert served.split() == [
        "shared/style.css", "dashboard.css", "dashboard.js", "shared/style.css", "lab.css", "lab.js"
    ]  # fmt: skip
