"""Edge of the picture of a cluster, which shared/picture.js draws for the dashboard and the lab."""

from dataclasses import dataclass
from typing import Literal


@dataclass(frozen=True, slots=True)
class Edge:
    """A connection between two nodes. ``half``: only one of them considers the other connected."""

    one: str
    other: str
    state: Literal["up", "half"]
