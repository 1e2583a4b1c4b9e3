"""Public names exist and are documented, and the stubs match the compiled modules."""

import ast
import importlib
import inspect
import re
import subprocess
import sys
import typing
from contextlib import suppress
from pathlib import Path
from types import ModuleType

import pytest

import zmqcluster
import zmqcluster.testing
from tests.support.repository.layers import group_of
from zmqcluster import errors, exits

PACKAGE = Path(zmqcluster.__file__).parent
STUBS = sorted(path.stem for path in PACKAGE.glob("_core*.pyi"))
PROMISED = re.findall(
    r"\w+",
    """
run Node node nodes connect disconnect joined monitor_nodes NodeUp NodeDown Gossip Timing Local Static
spawn spawn_link spawn_monitor send receive self exit link unlink monitor demonitor trap_exits send_after cancel_timer
register unregister whereis Pid Ref NodeName Exit Down Via
GenServer call cast reply Reply NoReply Stop Continue Ignore Supervisor ChildSpec
ClusterRegistry ClusterSupervisor Groups PubSub Presence message HashRing
""",
)


@pytest.mark.parametrize("name", PROMISED)
def test_promised_name_is_exported(name: str) -> None:
    assert name in zmqcluster.__all__
    assert hasattr(zmqcluster, name)


def test_every_exported_name_exists_once() -> None:
    assert len(set(zmqcluster.__all__)) == len(zmqcluster.__all__)
    assert [name for name in zmqcluster.__all__ if not hasattr(zmqcluster, name)] == []


def test_what_a_program_does_not_use_is_not_imported() -> None:
    program = "import sys, zmqcluster.testing.plugin; print(*sys.modules)"
    loaded = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout.split()
    rooms = {group_of(name) for name in loaded if name.startswith("zmqcluster.")}
    shared = {"constants", "errors", "exits", "frozen", "lazy_imports", "private_names", "pytest_run", "telemetry"}
    fork_hooks = {"forks", "interrupts", "system"}  # the core registers its own with them
    assert rooms == {"core", "support", "testing", "up_channel", *shared, *fork_hooks}


def test_unknown_name_is_no_attribute() -> None:
    assert not hasattr(zmqcluster, "nothing") and not hasattr(zmqcluster, "__nothing__")


AFTER_RUN = """
import dis, sys
from unittest import mock
import zmqcluster as zc

async def main():
    for _ in range(1_000):
        look_up()

def look_up():
    return zc.send

zc.run(main)
instructions = {each.opname for each in dis.get_instructions(look_up, adaptive=True)}
assert "LOAD_ATTR_MODULE" in instructions, instructions
from zmqcluster import Log
assert Log is zc.Log is sys.modules[Log.__module__].Log and isinstance(zc.Workers, type)
with mock.patch("zmqcluster.send", None), mock.patch("zmqcluster.Limit", None):
    assert look_up() is zc.Limit is None
assert callable(look_up()) and callable(zc.Limit) and not hasattr(zc, "nothing")
"""


def test_after_run_names_are_fast_and_the_others_are_still_imported_at_their_first_use() -> None:
    ended = subprocess.run([sys.executable, "-c", AFTER_RUN], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr


PATCHED_DURING_RUN = """
import importlib, sys
from unittest import mock
import zmqcluster as zc

async def main():
    pass

send = zc.send
with mock.patch("zmqcluster.send", "first"):
    zc.run(main)
with mock.patch("zmqcluster.send", "second"):
    assert zc.send == vars(zc)["send"] == "second"
assert zc.send is send
del zc.send
assert "send" not in vars(zc)
zc.send = send
assert importlib.reload(zc) is zc is sys.modules["zmqcluster"] and zc.send is send
"""


def test_package_can_be_patched_around_run_and_reloaded() -> None:
    ended = subprocess.run([sys.executable, "-c", PATCHED_DURING_RUN], capture_output=True, text=True, check=False)
    assert ended.returncode == 0, ended.stderr


def test_message_of_a_module_that_the_program_has_not_used_can_be_received() -> None:
    payload = zmqcluster.encode(zmqcluster.Joined(None, "group", ()))
    program = f"import zmqcluster; print(zmqcluster.decode({payload!r}))"
    shown = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True).stdout
    assert shown.startswith("Joined(")


@pytest.mark.parametrize("module", [errors, exits], ids=["errors", "exits"])
def test_every_error_and_exit_reason_is_exported(module: ModuleType) -> None:
    assert [name for name in module.__all__ if name not in zmqcluster.__all__ and name != "ExitReason"] == []


def test_every_exported_function_and_class_says_what_it_is() -> None:
    exported = [getattr(zmqcluster, name) for name in zmqcluster.__all__]
    silent = [each for each in exported if (inspect.isclass(each) or inspect.isfunction(each)) and not each.__doc__]
    assert silent == []


@pytest.mark.parametrize("name", [name for name in zmqcluster.__all__ if inspect.isroutine(getattr(zmqcluster, name))])
def test_every_exported_function_has_a_signature(name: str) -> None:
    """A compiled function may have none, and then ``signature`` raises ValueError."""
    assert inspect.signature(getattr(zmqcluster, name))


def public_callables(owner: object) -> list[object]:
    """Return the package's functions and classes in a module or a class, and those inside them."""
    if inspect.ismodule(owner):
        members = [getattr(owner, name) for name in getattr(owner, "__all__", dir(owner)) if not name.startswith("_")]
        members = [each for each in members if not inspect.ismodule(each) or owner is zmqcluster]
    else:
        members = [each for name, each in inspect.getmembers(owner) if name.endswith("__") or not name.startswith("_")]
        members = [getattr(each, "fget", each) for each in members if not inspect.isclass(each)]
    ours = [each for each in members if str(getattr(each, "__module__", "")).startswith("zmqcluster")]
    owners = [each for each in members if inspect.ismodule(each)] + [each for each in ours if inspect.isclass(each)]
    return ours + [each for inner in owners for each in public_callables(inner)]


def test_public_annotations_can_be_evaluated() -> None:
    """A name that is imported only for type checkers would make ``inspect.signature`` raise NameError."""
    found = public_callables(zmqcluster) + public_callables(zmqcluster.testing)
    assert zmqcluster.Bus.publish in found and zmqcluster.erpc.call in found
    for each in found:
        if inspect.isroutine(each):
            inspect.signature(each)
        if inspect.isroutine(each) or inspect.isclass(each):
            with suppress(ModuleNotFoundError):  # the type of an extra that is not installed
                typing.get_type_hints(each)


@pytest.mark.parametrize("stub", STUBS)
def test_stub_names_are_in_the_compiled_module(stub: str) -> None:
    module = importlib.import_module(f"zmqcluster.{stub}")
    assert missing(ast.parse((PACKAGE / f"{stub}.pyi").read_text()).body, module) == []


@pytest.mark.parametrize("stub", STUBS)
def test_public_members_of_compiled_classes_are_in_their_stub(stub: str) -> None:
    module = importlib.import_module(f"zmqcluster.{stub}")
    assert untold(ast.parse((PACKAGE / f"{stub}.pyi").read_text()).body, module) == []


def untold(body: list[ast.stmt], module: ModuleType) -> list[str]:
    """Return the public members of the stub's classes that the compiled ones have and the stub does not name."""
    return [
        f"{node.name}.{name}"
        for node in body
        if isinstance(node, ast.ClassDef) and not is_for_types(node)
        for name in sorted(vars(getattr(module, node.name)).keys() - names_of(node.body))
        if not name.startswith("_")
    ]


def is_for_types(node: ast.ClassDef) -> bool:
    """Whether it is in the stub for the types alone."""
    return node.name.startswith("_") or any(isinstance(base, ast.Name) and base.id == "Protocol" for base in node.bases)


def is_hook(node: ast.stmt) -> bool:
    """Whether it is a method that only a Python subclass defines."""
    return "abstractmethod" in map(ast.unparse, getattr(node, "decorator_list", ()))


def test_core_calls_each_hook_of_its_stub() -> None:
    classes = [node for node in ast.parse((PACKAGE / "_core.pyi").read_text()).body if isinstance(node, ast.ClassDef)]
    hooks = names_of([node for each in classes for node in each.body if is_hook(node)])
    source = "".join(path.read_text() for path in [PACKAGE / "_core.pyx", *PACKAGE.rglob("*.pxi")])
    assert hooks
    assert [name for name in hooks if f".{name}(" not in source] == []


def missing(body: list[ast.stmt], owner: object) -> list[str]:
    """Return what a stub promises of ``owner``, a module or a class, and the compiled code has not."""
    promised = names_of([node for node in body if not is_hook(node)])
    found = [name for name in sorted(promised) if not hasattr(owner, name)]
    for node in body:
        if isinstance(node, ast.ClassDef) and hasattr(owner, node.name):
            found += [f"{node.name}.{name}" for name in missing(node.body, getattr(owner, node.name))]
    return found


def names_of(body: list[ast.stmt]) -> set[str]:
    names: set[str] = set()
    for node in body:
        if isinstance(node, ast.ClassDef):
            names |= set() if is_for_types(node) else {node.name}
        elif isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            names.add(node.name)
        elif isinstance(node, ast.AnnAssign) and isinstance(node.target, ast.Name):
            names.add(node.target.id)
        elif isinstance(node, ast.TypeAlias):
            names.add(node.name.id)
        elif isinstance(node, ast.Assign) and not isinstance(node.value, ast.Call):  # a call makes a TypeVar
            names |= {target.id for target in node.targets if isinstance(target, ast.Name) and target.id != "__all__"}
        elif isinstance(node, ast.ImportFrom):
            names |= {alias.asname for alias in node.names if alias.asname}
    return names


def test_stub_check_bites_on_a_name_that_was_not_compiled() -> None:
    stub = ast.parse("class Pid:\n    node: str\n    colour: str\ndef nothing() -> None: ...")
    assert missing(stub.body, importlib.import_module("zmqcluster.native.ids")) == ["nothing", "Pid.colour"]


def test_stub_check_bites_on_a_member_the_stub_does_not_name() -> None:
    stub = ast.parse("class Pid:\n    node: str\n    id: int")
    assert untold(stub.body, importlib.import_module("zmqcluster.native.ids")) == ["Pid.incarnation"]
