"""An object's attributes are assigned only in the module of its class, which therefore shows how they change."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.support.repository.layers import sources
from tests.support.repository.ownership import foreign_assignments

ROOT = Path(__file__).parents[2]
# What the syntax does not show. Most are objects of other libraries, with an attribute that one of our classes has too.
EXCEPTIONS = {
    "support/end_of_loop.py: task.cancel",  # a task of asyncio, which that module has made
    "network/discovery/kubernetes.py: direct.extensions",  # a request of httpx, like the next
    "network/discovery/kubernetes.py: direct.stream",
    "django/management/commands/runnode.py: options.local",  # argparse's namespace, like the next two
    "django/management/commands/runnode.py: options.name",
    "django/management/commands/zmqcluster.py: options.node",
    "durable/jobs/api.py: owner._has_jobs",  # a user's class, in ``__set_name__``
    "durable/jobs/saved_errors/reader.py: error.args",  # that of Python's BaseException
    "integrations/sentry.py: client.is_active",  # Sentry's, like the next
    "integrations/sentry.py: sdk.Scope.get_current_scope().client",
    "tools/lab/own_program.py: zmqcluster.run",  # the one patch: see CONTRIBUTING.md
    "native/shapes/library_shape.py: value._url",  # a URL of Pydantic
    "native/shapes/record_fields.py: field.name",  # a dataclasses.Field, like the next
    "native/shapes/record_fields.py: field.type",
    "otp/streams/server_view.py: view._dest",  # of a subclass that this module makes with ``type()``
    "program/host/child_exit.py: os._exit",  # Python's module
}

OWNER = """
class Door:
    def __init__(self) -> None:
        self.is_open = False

class House:
    def __init__(self) -> None:
        self.door = Door()
        self.doors: dict[str, Door] = {}

@dataclass
class Address:
    street: str

@dataclass
class Meter:
    count: int
    def add(self) -> None:
        self.count += 1

@dataclass
class GasMeter(Meter):
    unit: str
"""
OWN_CLASS = "class Window:\n    is_open = False\n"  # with the attribute of a Door


def found_in(code: str, path: str = "zmqcluster/home/user.py", **files: str) -> list[str]:
    found = foreign_assignments({"zmqcluster/home/owner.py": OWNER, path: code, **files})
    return [each.removeprefix(f"{path}: ") for each in found]


@pytest.mark.always
def test_no_module_assigns_attributes_of_another() -> None:
    stubs = {path.relative_to(ROOT).as_posix(): path.read_text("utf-8") for path in ROOT.glob("zmqcluster/**/*.pyi")}
    found = foreign_assignments(sources(ROOT) | stubs)
    assert {each.removeprefix("zmqcluster/") for each in found} == EXCEPTIONS


@pytest.mark.parametrize(
    "statement",
    [
        "door.is_open = True",
        "door.is_open |= True",
        "was_open, door.is_open = door.is_open, True",
        "del door.is_open",
        "setattr(door, 'is_open', True)",
        "object.__setattr__(door, 'is_open', True)",
        "for door.is_open in (True, False): pass",
        "with lock as door.is_open: pass",
        "try: pass\nexcept OSError: door.is_open = True",
    ],
)
def test_each_form_of_assignment_is_found(statement: str) -> None:
    assert found_in(statement) == ["door.is_open"]


@pytest.mark.parametrize(
    "code",
    [
        "def use(door: Door | None): door.is_open = True",
        "door = Door()\ndoor.is_open = True",
        "def use(house: House): house.door.is_open = True",
        "def use(house: House): house.doors.get('back').is_open = True",
        "def use(house: House):\n    for door in house.doors.values(): door.is_open = True",
        "class User:\n    def door(self) -> Door: ...\n    def use(self): self.door().is_open = True",
    ],
)
def test_own_attribute_of_the_same_name_hides_nothing(code: str) -> None:
    assert len(found_in(OWN_CLASS + code)) == 1
    assert found_in(OWN_CLASS + code.replace("Door", "Window").replace("House", "Window")) == []


def test_subclass_may_assign_but_protocol_may_not() -> None:
    use = "def use(door: Door): door.is_open = True"
    assert found_in(f"class Gate(Door): ...\n{use}") == []
    assert found_in(f"class Door(Protocol):\n    is_open: bool\n{use}") == ["door.is_open"]


def test_record_is_updated_only_in_its_folder() -> None:
    assert found_in("address.street = ''") == []
    assert found_in("address.street = ''", "zmqcluster/post/user.py") == ["address.street"]


def test_dataclass_that_changes_itself_is_no_record() -> None:
    assert found_in("meter.count = 0\nmeter.unit = ''") == ["meter.count", "meter.unit"]


def test_compiled_class_without_methods_is_a_record() -> None:
    assert found_in("door.is_open = True", **{"zmqcluster/home/owner.pxd": ""}) == []


def test_variable_of_another_module_is_found() -> None:
    assert found_in("from zmqcluster.home import owner\nowner.default = None") == ["owner.default"]


def test_object_of_another_library_is_not_covered() -> None:
    assert found_in("thread.daemon = True") == []
    assert found_in("local = threading.local()\nlocal.is_open = True") == []
    assert found_in("copied = copy.copy(door)\ncopied.is_open = True") == ["copied.is_open"]
