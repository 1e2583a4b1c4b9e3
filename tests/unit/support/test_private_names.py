"""A private name of another library that has changed gives an error with the library and its version."""

import platform
from importlib import metadata

import pytest

from zmqcluster import ConfigError
from zmqcluster.support.private_names import PYTHON, changed_in, private_attribute


class Library:
    _kept = 7


def test_attribute_that_exists_is_returned():
    assert private_attribute("msgpack", Library(), "_kept") == 7


@pytest.mark.parametrize("owner", [Library, Library()], ids=["class", "instance"])
def test_missing_attribute_names_the_library_and_its_version(owner):
    with pytest.raises(ConfigError) as raised:
        private_attribute("msgpack", owner, "_gone")
    assert f"Library._gone, which is different in msgpack {metadata.version('msgpack')}." in str(raised.value)


def test_standard_library_has_the_version_of_python():
    assert f"Python {platform.python_version()}" in str(changed_in(PYTHON, "Task._fut_waiter"))


def test_library_without_metadata_is_still_named():
    assert "vendored-library (version unknown)" in str(changed_in("vendored-library", "a frame"))
