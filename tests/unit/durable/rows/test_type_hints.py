"""Tools such as Sphinx and runtime type checkers resolve the annotations of the methods that they see."""

import inspect
from typing import get_type_hints

import pytest

import zmqcluster as zc


@pytest.mark.parametrize("collection", [zc.Log, zc.Table])
def test_type_hints_with_the_parameters_of_the_class_resolve(collection):
    methods = {name: each for name, each in inspect.getmembers(collection, inspect.isfunction) if name[0] != "_"}
    assert "get" in methods
    for name, method in methods.items():
        assert "return" in get_type_hints(method), name
