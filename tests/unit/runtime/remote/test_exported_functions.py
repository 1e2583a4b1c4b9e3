"""Names of exported functions, and functions that are not exported."""

import functools
import os
import sys
import types
from collections.abc import Iterator
from typing import Any

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.runtime.remote.exported_functions import exported_function, function_name, remote

MODULE = "tests.allowed_jobs"


@remote
def offered() -> str:
    return "first"


@pytest.fixture
def jobs() -> Iterator[types.ModuleType]:
    """A module with functions, classes and imports of all kinds."""
    module = types.ModuleType(MODULE)
    source = """
import os
from os import getcwd
from functools import partial

def job(): return "job"
async def slow(): return "slow"
def _private(): return "private"
class Tool:
    def method(self): return "method"
    @staticmethod
    def plain(): return "plain"
class _Hidden:
    @staticmethod
    def plain(): return "hidden"
half = partial(job)
shout = lambda: "loud"
def factory():
    def inner(): return "inner"
    return inner
made = factory()
"""
    exec(compile(source, MODULE, "exec"), vars(module))
    sys.modules[MODULE] = module
    yield module
    del sys.modules[MODULE]


def test_exported_function_then_found_by_its_module_and_name_or_by_its_own_name() -> None:
    assert exported_function(f"{__name__}:offered") is offered
    named = remote(name="tests.exported.named")(lambda: 1)
    assert exported_function("tests.exported.named") is named
    assert function_name(offered) == f"{__name__}:offered"
    assert function_name(named) == "tests.exported.named"
    assert function_name("any:name") == "any:name"


def test_decorated_function_then_not_changed() -> None:
    assert offered() == "first" and offered.__name__ == "offered"


def test_two_functions_exported_as_one_name_then_the_last_counts() -> None:
    def again(answer: int) -> Any:
        return remote(name="tests.exported.again")(lambda: answer)

    first, second = again(1), again(2)
    assert exported_function("tests.exported.again") is second is not first


def test_not_exported_then_none_even_if_imported() -> None:
    for name in ("os:system", "builtins:eval", f"{__name__}:test_not_exported_then_none", "", ":", "a:b", "offered"):
        assert exported_function(name) is None


def test_function_without_a_name_then_config_error() -> None:
    class Callable:
        def __call__(self) -> None:
            """An object without a name."""

        def method(self) -> None:
            """Bound to an object."""

    for each in (lambda: 1, functools.partial(offered), Callable(), Callable().method, Callable, [].append, 7, None):
        with pytest.raises(ConfigError, match="cannot be run on another node"):
            function_name(each)  # type: ignore[arg-type]
    assert function_name(os.getcwd) == "posix:getcwd"


@pytest.mark.parametrize("wrong", [7, "", "name"])
def test_remote_on_something_else_than_a_function_then_config_error(wrong: Any) -> None:
    with pytest.raises(ConfigError):
        remote(wrong)


@pytest.mark.parametrize("name", ["", 7, None, b"bytes"])
def test_remote_with_an_invalid_name_then_config_error(name: Any) -> None:
    with pytest.raises(ConfigError):
        remote(name=name)(offered)


def test_allowed_module_then_only_its_own_public_functions(jobs: types.ModuleType) -> None:
    def found(name: str, *allowed: str) -> Any:
        return exported_function(f"{MODULE}:{name}", allowed or (MODULE,))

    assert found("job") is jobs.job and found("slow") is jobs.slow
    assert found("Tool.plain") is jobs.Tool.plain and found("job", "tests") is jobs.job
    for name in (
        "_private",
        "getcwd",
        "os.system",
        "os:system",
        "half",
        "shout",
        "made",
        "Tool",
        "_Hidden.plain",
        "factory.<locals>.inner",
        "job.__globals__",
        "job.__call__",
        "__builtins__",
        "nothing",
        "",
    ):
        assert found(name) is None, name


def test_beginning_of_a_module_name_then_not_allowed(jobs: types.ModuleType) -> None:
    assert exported_function(f"{MODULE}:job", ("tests.allowed",)) is None
    assert exported_function("tests.allowed_jobs.missing:job", ("tests",)) is None
    assert exported_function(f"{MODULE}:job", ()) is None
