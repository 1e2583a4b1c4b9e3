"""Anonymous files do not depend on the names that this build of Python has in ``os`` and ``fcntl``."""

import errno
import os
import sys

import pytest

from zmqcluster.support.system.memfd import create_memfd
from zmqcluster.support.system.memory import create_anonymous_file, open_anonymous_file

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="needs Linux")


@pytest.mark.parametrize("size_bytes", [0, 8192])
def test_the_size_of_an_anonymous_file_is_sealed(size_bytes):
    with open(create_anonymous_file("segment", 4096), "wb") as file:
        assert not os.get_inheritable(file.fileno())
        os.close(open_anonymous_file(os.getpid(), file.fileno(), "segment", 4096))
        with pytest.raises(PermissionError):
            file.truncate(size_bytes)


def test_a_file_without_seals_is_not_opened():
    with open(create_memfd("segment"), "wb") as file, pytest.raises(PermissionError, match="no segment"):
        open_anonymous_file(os.getpid(), file.fileno(), "segment", 0)


def test_the_error_of_the_system_is_raised():
    with pytest.raises(OSError) as raised:
        create_memfd("x" * 1000)
    assert raised.value.errno == errno.EINVAL
