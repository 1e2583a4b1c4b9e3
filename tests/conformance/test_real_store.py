"""A test without our fixtures, or the subprocess of any test, cannot use the program's real store by accident."""

import pytest

import zmqcluster as zc
from zmqcluster.program.real_store import check_store_of_subprocess
from zmqcluster.support.pytest_run import PytestRun, running_tests

pytest_plugins = ["pytester"]

APPLICATION = """
import zmqcluster as zc

async def main():
    pass

def run(**options):
    zc.run(main, **options)

def run_in_production():
    zc.run(main, store="postgresql://shop@/shop?host=/nowhere")

def enqueue():
    with zc.Bus("shop", store="shop.db") as bus:
        bus.enqueue("orders", 1)
"""
CASES = """
import asyncio
import subprocess
import sys
import pytest
import application
import zmqcluster as zc

@pytest.fixture
def refused():
    return pytest.raises(zc.UsageError, match="real store, 'shop.db'.*fixture `node`")

def test_store_of_the_settings(refused):
    with refused:
        application.run()

def test_store_in_the_code(refused):
    with refused:
        application.enqueue()

@pytest.mark.parametrize("start", [zc.running, zc.client])
def test_store_of_a_web_application(refused, start):
    async def serve():
        async with start():
            pass
    with refused:
        asyncio.run(serve())

def test_password_is_not_shown():
    with pytest.raises(zc.UsageError, match="real store") as refusal:
        application.run(store="postgresql://shop:hunter2@/shop?host=/nowhere")
    assert "hunter2" not in str(refusal.value)

def test_own_argument():
    zc.run(application.main, store="own.db")

def test_own_variable(monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_STORE", "own.db")
    application.run()

def test_temporary_file(tmp_path):
    application.run(store=tmp_path / "own.db")

def test_fixture(node):
    application.enqueue()

def python(*arguments):
    return subprocess.run([sys.executable, *arguments], capture_output=True, text=True)

@pytest.mark.parametrize("arguments", [["-c", "import application; application.run()"], ["-m", "zmqcluster", "queues"]])
def test_subprocess(node, arguments):
    assert "real store, 'shop.db'" in python(*arguments).stderr

def test_subprocess_with_a_url_in_the_code():
    assert "real store, 'postgresql://" in python("-c", "import application; application.run_in_production()").stderr

def test_subprocess_with_own_variable(monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_STORE", "own.db")
    assert python("-c", "import application; application.run()").returncode == 0
"""


@pytest.mark.parametrize("source", ["variable", "file"])
def test_only_a_store_that_the_test_has_chosen_is_used(pytester, monkeypatch, tmp_path, source):
    monkeypatch.setenv("ZMQCLUSTER_RUN_DIR", str(tmp_path))
    if source == "variable":
        monkeypatch.setenv("ZMQCLUSTER_STORE", "shop.db")
    else:
        pytester.makefile(".toml", zmqcluster='store = "shop.db"')
    pytester.makepyfile(application=APPLICATION, test_shop=CASES)
    pytester.runpytest_subprocess("-p", "no:django").assert_outcomes(passed=13)
    assert not (pytester.path / "shop.db").exists()


def test_subprocess_is_refused_the_url_of_the_shell_and_of_the_project(tmp_path, tmp_path_factory, monkeypatch):
    of_shell, of_file, of_test = (f"postgresql://app@/{name}?host=/nowhere" for name in ("shell", "file", "test"))
    (tmp_path / "zmqcluster.toml").write_text(f'store = "{of_file}"', encoding="utf-8")
    monkeypatch.chdir(tmp_path)
    script = tmp_path_factory.mktemp("generated") / "script.py"
    script.touch()
    with running_tests(PytestRun(str(tmp_path), str(tmp_path.parent), None, of_shell)):
        for generated in ("<string>", str(script)):
            check_store_of_subprocess(of_test, generated)
        for url in (of_shell, of_file):
            with pytest.raises(zc.UsageError, match="real store"):
                check_store_of_subprocess(url)
