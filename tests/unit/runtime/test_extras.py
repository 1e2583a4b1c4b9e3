"""Modules that need an extra of the package."""

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.runtime.extras import needs_extra


def test_missing_extra_then_the_error_tells_how_to_install_it() -> None:
    with pytest.raises(ConfigError, match=r"install 'zmqcluster\[dashboard\]' .*no_such"), needs_extra("dashboard"):
        import no_such_library  # noqa: F401
