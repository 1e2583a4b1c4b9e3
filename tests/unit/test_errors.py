"""Errors: message, fields, pickle, copy and base classes."""

import copy
import pickle
from collections.abc import Callable
from typing import Any

import pytest

from zmqcluster import errors
from zmqcluster.errors import ClusterError

ALL: list[type[ClusterError]] = [
    value for name in errors.__all__ if issubclass(value := getattr(errors, name), ClusterError)
]
VALUES = {"timeout_s": 2.5, "bound": 10, "have": 1, "need": 3, "offset": 7, "size_bytes": 2048, "limit_bytes": 1024}


def sample(cls: type[ClusterError]) -> ClusterError:
    """An error of this class, with a value for each field."""
    if not cls.FIELDS:
        return cls("what happened")
    return cls(*(VALUES.get(field, f"the {field}") for field in cls.FIELDS))


def class_name(cls: type[Any]) -> str:
    return cls.__name__


@pytest.mark.parametrize("cls", ALL, ids=class_name)
def test_message_contains_the_fields(cls: type[ClusterError]) -> None:
    text = str(sample(cls))
    assert text
    assert "{" not in text
    assert not text.startswith("the ") or cls.FIELDS
    for field in cls.FIELDS:
        if f"{{0.{field}" in (cls.__doc__ or "").split("\n", 1)[0]:
            assert str(VALUES.get(field, f"the {field}")) in text


@pytest.mark.parametrize("cls", ALL, ids=class_name)
@pytest.mark.parametrize("method", ["pickle", "copy", "deepcopy"])
def test_copy_has_the_same_class_fields_and_message(cls: type[ClusterError], method: str) -> None:
    error = sample(cls)
    copies: dict[str, Callable[[], ClusterError]] = {
        "pickle": lambda: pickle.loads(pickle.dumps(error)),
        "copy": lambda: copy.copy(error),
        "deepcopy": lambda: copy.deepcopy(error),
    }
    copied = copies[method]()
    assert type(copied) is cls
    assert copied.args == error.args
    assert str(copied) == str(error)
    assert [getattr(copied, field) for field in cls.FIELDS] == [getattr(error, field) for field in cls.FIELDS]


@pytest.mark.parametrize("cls", [cls for cls in ALL if cls.FIELDS], ids=class_name)
def test_wrong_number_of_fields_raises(cls: type[ClusterError]) -> None:
    for count in (0, len(cls.FIELDS) + 1):
        with pytest.raises(TypeError, match=cls.FIELDS[0]):
            cls(*range(count))


@pytest.mark.parametrize("cls", ALL, ids=class_name)
def test_each_error_has_its_own_docstring(cls: type[ClusterError]) -> None:
    assert "__doc__" in vars(cls)
    assert cls.__doc__


BUILTINS: list[tuple[type[ClusterError], type[BaseException]]] = [
    (errors.ConfigError, ValueError),
    (errors.UsageError, RuntimeError),
    (errors.EncodeError, TypeError),
    (errors.DecodeError, ValueError),
    (errors.ConnectionFailed, ConnectionError),
    (errors.NoProcessError, LookupError),
    (errors.CallTimeout, TimeoutError),
    (errors.NotRegistered, LookupError),
    (errors.NoMember, LookupError),
    (errors.NoSuchMethod, AttributeError),
]


@pytest.mark.parametrize(("cls", "builtin"), BUILTINS)
def test_error_can_be_caught_as_the_builtin(cls: type[ClusterError], builtin: type[BaseException]) -> None:
    with pytest.raises(builtin):
        raise sample(cls)


def test_refusal_has_the_error_and_process_exit_the_reason() -> None:
    refused = errors.NoMember("no node")
    assert errors.Refusal(refused).error is refused
    assert errors.ProcessExit(("any", "reason")).reason == ("any", "reason")
    assert not issubclass(errors.ProcessExit, Exception)


def test_all_contains_every_error() -> None:
    defined = {
        name for name, value in vars(errors).items() if isinstance(value, type) and value.__module__ == errors.__name__
    }
    assert defined == set(errors.__all__)


def test_details_are_in_the_message_and_survive_a_copy() -> None:
    error = errors.CallTimeout("till", 2.5).with_details(store_problem="the disk is full")
    for each in (error, copy.copy(error), pickle.loads(pickle.dumps(error))):
        assert str(each).endswith("the disk is full")
        assert each.args == ("till", 2.5)


def test_a_detail_that_the_class_lacks_is_refused() -> None:
    with pytest.raises(TypeError, match="CallTimeout has no detail 'problem'"):
        errors.CallTimeout("till", 2.5).with_details(problem="the disk is full")
