"""Cases of tests/unit/test_django_operators.py: the management commands."""

import os
import sys

import pytest
from django.core.management import CommandError, call_command, execute_from_command_line
from django.test import override_settings

import tests.support.django_apps.django_site  # noqa: F401
import zmqcluster as zc
from zmqcluster.django.management.commands.runnode import JOIN_S, warn_of_unhosted
from zmqcluster.support.own_command import python_arguments, set_python_arguments
from zmqcluster.testing import Simulation
from zmqcluster.tools.monitoring.workers.repair_commands import limit_commands

PASSWORD = "correct-horse"


class Hook(zc.GenServer, durable="hooks"):
    count: int = 0

    @zc.call
    def ping(self) -> None: ...


hooks = zc.Workers(Hook)
models = zc.Limit("models", running=1)
with_secrets = zc.client(hooks, store=f"postgresql://shop:{PASSWORD}@/shop?host=/nowhere", cookie=PASSWORD, cluster="x")


def with_options(**options):
    return override_settings(TASKS={"default": {"BACKEND": "zmqcluster.django.TaskBackend", "OPTIONS": options}})


@pytest.fixture
def manage(monkeypatch, capsys):
    """Run manage.py in this process, and return its exit code and all that it has printed."""
    before = python_arguments()
    monkeypatch.setattr(os, "environ", os.environ.copy())  # Django writes --settings there

    def run(*words):
        monkeypatch.setattr(sys, "argv", ["manage.py", *words])
        monkeypatch.setattr(sys, "orig_argv", ["python3", *sys.argv])
        with pytest.raises(SystemExit) as ended:
            execute_from_command_line()
        return ended.value.code, "".join(capsys.readouterr())

    yield run
    set_python_arguments(before)


@pytest.fixture
def store(tmp_path):
    async def main():
        await zc.Supervisor.start_link([hooks])
        await hooks["--settings"].ping.enqueue()

    zc.run(main, store=tmp_path / "tasks.db")
    with with_options(STORE=tmp_path / "tasks.db"):
        yield tmp_path / "tasks.db"


def test_store_of_tasks_precedes_the_environment_but_not_the_flag(manage, store, tmp_path, monkeypatch):
    monkeypatch.setenv("ZMQCLUSTER_STORE", "other.db")
    assert manage("zmqcluster", "backup", str(tmp_path / "copy.db"))[0] == 0
    assert manage("zmqcluster", "upgrade")[0] == 0
    code, said = manage("zmqcluster", "jobs", "hooks", "--store", "missing.db")
    assert code == 2
    assert "missing.db" in said
    assert manage("zmqcluster", "jobs", "hooks", "--id", "unknown", "--retry")[0] == 1


def test_words_reach_the_command_unchanged(manage, store):
    assert "--status" in manage("zmqcluster", "jobs", "--help")[1]
    assert "dashboard" in manage("help", "zmqcluster")[1]
    assert manage("zmqcluster", "--version") == (0, f"zmqcluster {zc.__version__}\n")
    assert manage("zmqcluster")[0] == 2
    assert "unrecognized arguments: --traceback" in manage("zmqcluster", "ls", "--traceback")[1]
    code, said = manage("zmqcluster", "--settings", "live", "forget", "--pythonpath=.", "--", "hooks", "--settings")
    assert "unrecognized" not in said
    assert "'--settings'" in said, code


def test_suggested_commands_go_through_manage_py(manage, store):
    manage("zmqcluster", "config", "--settings=shop.live")
    _, pause = limit_commands("models")[0]
    assert pause == "python manage.py zmqcluster --settings=shop.live limits models --set=running=0"


def test_settings_of_the_client_apply_and_show_no_secret(manage):
    with with_options(CLIENT=f"{__name__}.with_secrets"):
        code, said = manage("zmqcluster", "config")
        sources = {line.split()[0]: line.split()[-1] for line in said.splitlines()}
        assert {sources[name] for name in ("store", "cookie", "cluster")} == {f"{__name__}.with_secrets"}
        code, failure = manage("zmqcluster", "jobs", "hooks")
    assert code == 1
    assert PASSWORD not in said + failure


def test_bad_settings_are_wrong_arguments_but_leave_the_help(manage):
    with with_options(COLOUR="red"):
        assert manage("zmqcluster", "jobs", "--help")[0] == 0
        code, said = manage("zmqcluster", "jobs", "hooks")
    assert code == 2
    assert "COLOUR" in said


def test_call_command_raises_for_an_exit_code(store, capsys):
    call_command("zmqcluster", "config")
    assert str(store) in capsys.readouterr().out
    with pytest.raises(CommandError) as raised:
        call_command("zmqcluster", "jobs", "hooks", "--id", "unknown", "--retry", "--force")
    assert raised.value.returncode == 1


@pytest.mark.parametrize(
    ("here", "there", "named"),
    [([], [], ["hooks", "models"]), ([hooks], [], ["models"]), ([], [models], ["hooks"]), ([models], [hooks], [])],
)
def test_warning_names_what_no_member_runs(caplog, here, there, named):
    """The second node joins late."""
    with Simulation(nodes=2) as simulation:
        simulation.start("a", type("Here", (zc.Supervisor,), {"children": here}))
        simulation.spawn("a", warn_of_unhosted, [hooks, models, zc.PubSub("news")], "shop:cluster")
        simulation.run_ms(JOIN_S * 500)
        simulation.start("b", type("There", (zc.Supervisor,), {"children": there}))
        simulation.run_on("b", lambda: zc.connect(simulation.full_name("a")))
        simulation.run_ms(JOIN_S * 1000)
    assert [name for name in ("hooks", "models", "news") if repr(name) in caplog.text] == named
    assert ("runnode --app shop:cluster" in caplog.text) == bool(named)
