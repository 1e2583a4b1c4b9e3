"""Marks, without a peer."""

import asyncio
from contextlib import closing
from unittest.mock import Mock

from zmqcluster.runtime.broadcasts.promises import Marks


def test_round_trip_outside_of_the_loop_creates_no_other_loop():
    """The garbage collector may finish the drain of a consumer whose node is gone, in any thread."""
    with closing(asyncio.new_event_loop()) as loop:
        assert Marks(Mock(), loop).round_trip().get_loop() is loop
