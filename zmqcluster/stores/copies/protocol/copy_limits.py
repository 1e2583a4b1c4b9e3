"""Time limits of the holders of copies. ``CopiesStore`` derives them from the ``Timing`` of its node."""

from typing import NamedTuple


class CopyLimits(NamedTuple):
    """The defaults are those of ``Timing.lan()``.

    Attributes:
        pause_ms: a node that has not run for longer may have been declared down. silence_ms minus two heartbeats: the
            one that was due, and one that was lost.
        agree_ms: all nodes notice a change of the network within this time. 2 × silence_ms.
        give_up_ms: how long a node waits for lost ones that may have later states, or the only copies. hung_ms.
    """

    pause_ms: int = 1_500
    agree_ms: int = 4_000
    give_up_ms: int = 60_000
