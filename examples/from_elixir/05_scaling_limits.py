"""Limitation of a single node, problem 3: it has one machine. More nodes share the work by consistent hashing.

python examples/from_elixir/05_scaling_limits.py

A node of Elixir uses all cores of its machine, one of ours uses one: eight cores need eight nodes.
"""

from collections import Counter

import zmqcluster as zc

DONATIONS = [f"DON-{number}" for number in range(10_000)]


def shares(ring: zc.HashRing) -> dict[str, int]:
    """Return how many donations each node processes."""
    return dict(sorted(Counter(map(ring.owner, DONATIONS)).items()))


one = zc.HashRing(["node1"])
three = zc.HashRing(["node1", "node2", "node3"])
four = zc.HashRing(["node1", "node2", "node3", "node4"])

print("one node:   ", shares(one))
print("three nodes:", shares(three))
print("four nodes: ", shares(four))
moved = [each for each in DONATIONS if three.owner(each) != four.owner(each)]
print(f"the fourth node takes {len(moved)}, and no other donation moves:", {four.owner(each) for each in moved})

# Output:
# one node:    {'node1': 10000}
# three nodes: {'node1': 3274, 'node2': 3290, 'node3': 3436}
# four nodes:  {'node1': 2405, 'node2': 2603, 'node3': 2591, 'node4': 2401}
# the fourth node takes 2401, and no other donation moves: {'node4'}
