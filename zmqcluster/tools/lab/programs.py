"""Programs that the lab can run: the three of the demo, and the one that the user gives on the command line."""

from collections.abc import Mapping
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Program:
    """``path`` is its main function as ``module:name``; ``choice`` is what makes it behave so."""

    path: str
    title: str
    choice: str


PROGRAMS: Mapping[str, Program] = {
    "available": Program("zmqcluster.demo.partition.available:main", "Always available", "ClusterRegistry"),
    "unique": Program("zmqcluster.demo.partition.unique:main", "Never twice", "StrongRegistry"),
    "majority": Program("zmqcluster.demo.partition.majority:main", "Only the larger side", "UniformQuorum"),
}
SHARDED = "zmqcluster.demo.partition.sharded:main"
