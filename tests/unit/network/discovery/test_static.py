"""``Static`` checks its list of node names."""

from typing import Any

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.network.discovery.static import Static


@pytest.mark.parametrize("names", [["nobody"], ["a@10.0.0.1:99999"], "a@10.0.0.1", [5]])
def test_malformed_name_then_config_error(names: Any) -> None:
    with pytest.raises(ConfigError):
        Static(names)
