"""The place of an error is in the user's code."""

import pytest

import zmqcluster as zc
from zmqcluster.durable.mail.letter import encode_arguments
from zmqcluster.tools.lab.watched_run import with_place


def test_our_compiled_files_are_not_the_users_code() -> None:
    with pytest.raises(zc.EncodeError) as raised:
        encode_arguments("credit", (object(),), {})
    assert with_place("failed", raised.value).startswith("failed (test_code_place.py, line ")
