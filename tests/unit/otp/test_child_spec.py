"""Child specifications: accepted forms, checks, restart types."""

import dataclasses
from typing import Any

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.exits import Killed, NameConflict, NoConnection, Normal, Shutdown
from zmqcluster.otp.child_spec import ChildSpec, child_spec, child_specs, is_restarted
from zmqcluster.otp.gen_server import GenServer
from zmqcluster.otp.supervisor import Supervisor


class Worker(GenServer):
    """A worker."""


class Tree(Supervisor):
    """A supervisor."""


class Described:
    """An object with a ``child_spec()``."""

    def child_spec(self) -> ChildSpec:
        return ChildSpec("described", Worker, ("from the object",))


class Order(GenServer):
    """A class that defines the specification of its servers."""

    @classmethod
    def child_spec(cls, number: int) -> ChildSpec:
        return ChildSpec(f"order {number}", cls, (number,), restart="temporary")


class Express(Order):
    """Inherits ``child_spec``."""


class Vague(GenServer):
    """Its ``child_spec`` returns a wrong type."""

    @classmethod
    def child_spec(cls) -> dict[str, str]:
        return {"restart": "temporary"}


FORMS: list[tuple[Any, ChildSpec]] = [
    (ChildSpec("a", Worker), ChildSpec("a", Worker)),
    (Worker, ChildSpec("Worker", Worker)),
    ((Worker, 1, 2), ChildSpec("Worker", Worker, (1, 2))),
    ((Worker,), ChildSpec("Worker", Worker)),
    (Tree, ChildSpec("Tree", Tree, kind="supervisor", shutdown_s=None)),
    ((Tree, []), ChildSpec("Tree", Tree, ([],), kind="supervisor", shutdown_s=None)),
    ((Order, 7), ChildSpec("order 7", Order, (7,), restart="temporary")),
    ((Express, 7), ChildSpec("order 7", Express, (7,), restart="temporary")),
    (Described(), ChildSpec("described", Worker, ("from the object",))),
]


@pytest.mark.parametrize(("form", "spec"), FORMS)
def test_child_spec_of_each_accepted_form(form: Any, spec: ChildSpec) -> None:
    assert child_spec(form) == spec


@pytest.mark.parametrize("form", [None, "Worker", Worker(), (), ("Worker", 1), object, int])
def test_child_spec_of_another_value_raises_config_error(form: Any) -> None:
    with pytest.raises(ConfigError, match="give a ChildSpec, a GenServer class"):
        child_spec(form)


def test_child_spec_method_with_a_wrong_result_raises_config_error() -> None:
    with pytest.raises(ConfigError, match=r"Vague\.child_spec returns a ChildSpec, not {'restart'"):
        child_spec(Vague)


def test_child_specs_with_the_same_id_raise_config_error() -> None:
    with pytest.raises(ConfigError, match=r"'Worker' is used twice.*zc.ChildSpec\('Worker 2', Worker, "):
        list(child_specs([Worker, (Worker, 1)]))
    assert [spec.id for spec in child_specs([Worker, ChildSpec("other", Worker)])] == ["Worker", "other"]


def test_child_spec_is_frozen_and_can_be_replaced() -> None:
    spec = ChildSpec("a", Worker)
    with pytest.raises(dataclasses.FrozenInstanceError):
        spec.id = "b"  # type: ignore[misc]
    assert dataclasses.replace(spec, id="b").server is Worker


def test_shutdown_s_is_kept() -> None:
    kept = [ChildSpec("a", Worker, shutdown_s=value).shutdown_s for value in (0, 0.5, 10, None)]
    assert kept == [0, 0.5, 10, None]
    assert ChildSpec("a", Tree, shutdown_s=1).shutdown_s == 1


@pytest.mark.parametrize("shutdown_s", [-0.1, float("nan"), True, "5"])
def test_invalid_shutdown_s_raises_config_error(shutdown_s: Any) -> None:
    with pytest.raises(ConfigError, match="shutdown_s"):
        ChildSpec("a", Worker, shutdown_s=shutdown_s)


REASONS: list[tuple[Any, bool]] = [
    (Normal(), False),
    (Shutdown(), False),
    (Shutdown("detail"), False),
    (NameConflict("key", "value", "registry", "winner"), False),
    (Killed(), True),
    (NoConnection("b@h"), True),
    ("bang", True),
    (None, True),
]


@pytest.mark.parametrize(("reason", "is_abnormal"), REASONS)
def test_is_restarted_by_restart_type_and_reason(reason: Any, is_abnormal: bool) -> None:
    assert is_restarted("permanent", reason)
    assert is_restarted("transient", reason) is is_abnormal
    assert not is_restarted("temporary", reason)
