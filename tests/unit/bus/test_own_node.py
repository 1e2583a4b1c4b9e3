"""The arguments of the node that a Bus starts."""

import pytest

import zmqcluster as zc


@pytest.mark.parametrize("name", ["küche", "küche@127.0.0.1"])
def test_name_with_an_umlaut_is_refused_by_a_rule_that_it_breaks(name: str) -> None:
    with pytest.raises(zc.ConfigError, match=r"letters of ASCII \(a-z, A-Z\)"):
        zc.Bus("home", name=name)
