"""Authentication mechanisms: nodes connect in both directions if their encryption= is at most one step apart."""

from typing import get_args

import pytest

from zmqcluster.errors import ConfigError
from zmqcluster.network.transport.security.auth_mechanisms import (
    Credentials,
    Encryption,
    Mechanism,
    check_encryption,
    client_credentials,
    server_credentials,
)
from zmqcluster.network.transport.security.keyring import derive_key

STEPS: list[Encryption] = ["none", "listen_none", "listen_curve", "curve"]
KEY, OTHER = derive_key("monster"), derive_key("another")


def reaches(dialler: Encryption, acceptor: Encryption) -> bool:
    return server_credentials(acceptor, KEY) in client_credentials(dialler, (KEY,))


@pytest.mark.parametrize("one", STEPS)
@pytest.mark.parametrize("other", STEPS)
def test_only_nodes_of_adjacent_steps_connect_in_both_directions(one: Encryption, other: Encryption) -> None:
    is_adjacent = abs(STEPS.index(one) - STEPS.index(other)) <= 1
    assert (reaches(one, other) and reaches(other, one)) == is_adjacent


def test_every_value_of_encryption_is_a_step() -> None:
    assert set(STEPS) == set(get_args(Encryption))


def test_curve_is_tried_first_with_all_keys() -> None:
    assert client_credentials("listen_none", (KEY, OTHER)) == (
        Credentials(Mechanism.CURVE, KEY),
        Credentials(Mechanism.CURVE, OTHER),
        Credentials(Mechanism.CHALLENGE, KEY),
        Credentials(Mechanism.CHALLENGE, OTHER),
    )
    assert client_credentials("curve", (KEY, OTHER)) == (
        Credentials(Mechanism.CURVE, KEY),
        Credentials(Mechanism.CURVE, OTHER),
    )


@pytest.mark.parametrize("encryption", STEPS)
def test_without_a_cookie_there_are_no_credentials(encryption: Encryption) -> None:
    assert server_credentials(encryption, None) == Credentials(Mechanism.NULL)
    assert client_credentials(encryption, ()) == (Credentials(Mechanism.NULL),)


@pytest.mark.parametrize("encryption", ["", "tls", "CURVE", "None"])
def test_unknown_encryption_is_a_config_error_with_the_known_values(encryption: str) -> None:
    with pytest.raises(ConfigError, match="listen_curve"):
        check_encryption(encryption)


@pytest.mark.parametrize("encryption", get_args(Encryption))
def test_over_ipc_a_password_replaces_curve_at_every_step(encryption: Encryption) -> None:
    ipc = "ipc:///run/user/1000/zmqcluster/a.ipc"
    over_tcp = client_credentials(encryption, (KEY,))
    over_ipc = [each.for_endpoint(ipc) for each in over_tcp]
    assert server_credentials(encryption, KEY).for_endpoint(ipc) in over_ipc
    assert Mechanism.CURVE not in [each.mechanism for each in over_ipc]
    assert tuple(each.for_endpoint("tcp://127.0.0.1:7101") for each in over_tcp) == over_tcp
