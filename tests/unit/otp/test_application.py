"""Application: settings, callbacks, start order, running applications."""

import logging
from collections.abc import Iterable
from typing import Any

import pytest

from tests.support.running import run
from zmqcluster.errors import ConfigError, ProcessExit, StartFailed
from zmqcluster.otp.application import CONTROLLER, Application, Applications, running_applications, start_order
from zmqcluster.otp.child_spec import Child
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor
from zmqcluster.otp.sys import get_status
from zmqcluster.runtime.process import whereis


class Worker(GenServer):
    def init(self, *arguments: Any) -> None:
        self.arguments = arguments


class Ledger(Application):
    children = (Worker,)


class Finance(Application):
    depends_on = (Ledger,)
    children = (Worker,)
    strategy = "one_for_all"
    max_restarts = 7

    def stopping(self) -> None:
        raise ValueError("cannot stop now")

    async def stopped(self) -> None:
        raise ValueError("cannot be stopped")


async def start_both() -> None:
    assert running_applications() == {}
    assert Ledger.whereis() is None
    await Finance.ensure_started()
    assert list(running_applications()) == ["Ledger", "Finance"]
    supervisor = Finance.whereis()
    assert supervisor is not None
    assert await Supervisor.at(supervisor).count_children() == {
        "specs": 1,
        "active": 1,
        "supervisors": 0,
        "workers": 1,
    }
    await Finance.stop()
    assert list(running_applications()) == ["Ledger"]


def test_applications_start_with_copy_messages() -> None:
    run(start_both, copy_messages=True)


def test_callback_that_raises_is_logged_and_the_application_stops(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.ERROR, "zmqcluster.application")
    run(start_both)
    assert [record.getMessage() for record in caplog.records] == [
        "application Finance: stopping raised",
        "application Finance: stopped raised",
    ]


def test_settings_of_the_class_are_passed_to_its_supervisor() -> None:
    async def main() -> None:
        await Finance.ensure_started()
        supervisor = Finance.whereis()
        assert supervisor is not None
        status = await get_status(supervisor)
        assert (status.state["_strategy"], status.state["_intensity"].max_restarts) == ("one_for_all", 7)
        controller = whereis(CONTROLLER)
        assert controller is not None
        assert (await get_status(Applications.at(controller))).state == running_applications()

    run(main)


def test_invalid_children_fail_the_start() -> None:
    class Wrong(Application):
        children = (7,)  # type: ignore[assignment]

    async def main() -> None:
        with pytest.raises(StartFailed) as failure:
            await Wrong.start()
        assert failure.value.reason.kind == "ConfigError"
        assert Wrong.whereis() is None

    run(main)


@pytest.mark.parametrize("error", [ValueError("no port"), ProcessExit("no port")])
def test_tree_that_raises_fails_only_its_own_application(error: BaseException) -> None:
    class Unfit(Application):
        depends_on = (Finance,)

        def tree(self) -> Iterable[Child]:
            raise error

    async def main() -> None:
        await Ledger.start()
        ledger = Ledger.whereis()
        with pytest.raises(StartFailed, match=r"Unfit did not start: .*no port"):
            await Unfit.ensure_started()
        assert running_applications() == {"Ledger": ledger}

    run(main)


def test_invalid_depends_on_raises_config_error() -> None:
    class Careless(Application):
        depends_on = Ledger  # type: ignore[assignment]

    with pytest.raises(ConfigError, match=r"Careless\.depends_on is a list of applications, not .*Ledger"):
        start_order(Careless)


def test_start_order_lists_dependencies_first_and_once() -> None:
    class A(Application):
        pass

    class B(Application):
        depends_on = (A,)

    class C(Application):
        depends_on = (A, B)

    class D(Application):
        depends_on = (C, B)

    assert start_order(D) == [A, B, C, D]
    assert start_order(A) == [A]
