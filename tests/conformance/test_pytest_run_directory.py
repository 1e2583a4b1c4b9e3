"""A run of pytest has its own run directory and cluster, so a test without our fixtures reaches no real program."""

import os
from pathlib import Path

import pytest

import zmqcluster as zc
from zmqcluster.network.transport.security import cookie
from zmqcluster.support.pytest_run import own_cluster, own_run_directory

pytest_plugins = ["pytester"]

CONFTEST = """
from zmqcluster.network.transport.run_directory import RunDirectories
with open("directories", "a") as file:  # already at the import, which may start a Bus
    print(RunDirectories()._named, file=file)
"""
CASES = """
import subprocess, sys
import zmqcluster as zc

bus = zc.Bus("isolated")  # stays open until the exit

def test_subprocess_is_reached():
    with bus.subscribe("news") as news:
        script = "import zmqcluster as zc; zc.Bus('isolated').publish('news', 1)"
        subprocess.run([sys.executable, "-c", script], check=True)
        assert news.get(timeout_s=30).value == 1
"""


def run_directories(pytester, *options):
    pytester.makeconftest(CONFTEST)
    pytester.makepyfile(test_shop=CASES)
    pytester.runpytest_subprocess("-p", "no:django", *options).assert_outcomes(passed=1)
    return (pytester.path / "directories").read_text("utf-8").split()


def test_run_and_its_subprocesses_share_a_directory_that_is_removed(pytester, monkeypatch):
    monkeypatch.delenv("ZMQCLUSTER_RUN_DIR", raising=False)
    [directory] = run_directories(pytester)
    assert "zmqcluster-pytest-" in directory
    assert not os.path.exists(directory)


def test_each_worker_of_xdist_has_its_own_directory(pytester, monkeypatch):
    pytest.importorskip("xdist")
    monkeypatch.delenv("ZMQCLUSTER_RUN_DIR", raising=False)
    directories = run_directories(pytester, "-n1")
    assert len(set(directories)) == 2
    assert not any(map(os.path.exists, directories))


def test_directory_that_the_user_has_named_is_kept(monkeypatch, tmp_path):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))
    with own_run_directory():
        assert Path(os.environ["ZMQCLUSTER_RUN_DIR"]) == tmp_path


@pytest.fixture
def without_settings(monkeypatch, tmp_path):
    for name in (cookie.VARIABLE, "ZMQCLUSTER_RUN_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.chdir(tmp_path)


def cluster_of_a_run():
    with own_run_directory(), own_cluster():
        name = zc.Node("a@127.0.0.1", cookie="of the plant", cluster="plant").cluster
        assert zc.Node("b@127.0.0.1", cookie="of the plant", cluster=name).cluster == name  # as a command passes it on
        return name


def test_each_run_has_its_own_cluster_also_if_the_cookie_is_in_the_code(without_settings, monkeypatch, tmp_path):
    assert len({"plant", cluster_of_a_run(), cluster_of_a_run()}) == 3
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path / "run"))
    assert cluster_of_a_run() == "plant"


def test_run_with_a_cookie_reaches_its_subprocesses_in_its_own_cluster(pytester, monkeypatch):
    monkeypatch.delenv("ZMQCLUSTER_RUN_DIR", raising=False)
    monkeypatch.setenv(cookie.VARIABLE, "of the developer")
    pytester.makepyfile(test_shop=CASES + "        assert '-pytest-' in zc.Node('a@127.0.0.1').cluster")
    pytester.runpytest_subprocess("-p", "no:django").assert_outcomes(passed=1)
