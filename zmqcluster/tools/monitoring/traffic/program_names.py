"""The names of nodes for people."""

import re
from collections import Counter
from collections.abc import Iterable

CLIENT_NAME = re.compile(r"(?:([^@]+)-)?client-(\d+)-[0-9a-f]{6}@")


def label_of(node: str) -> str | None:
    """Return the name that a client has given to its Bus."""
    client = CLIENT_NAME.match(node)
    if client is None:
        return None
    return client[1]


def program_names(nodes: Iterable[str]) -> dict[str, str]:
    """Return the shortest unique name of each node: ``camera``, ``grader[4711]`` with its pid, or the full name."""
    choices = {}
    for node in sorted(set(nodes)):
        client = CLIENT_NAME.match(node)
        if client is None:
            choices[node] = [node.partition("@")[0]]
        elif client[1] is None:
            choices[node] = [f"client[{client[2]}]"]
        else:
            choices[node] = [client[1], f"{client[1]}[{client[2]}]"]
    uses = Counter(name for names in choices.values() for name in names)
    return {node: next((name for name in names if uses[name] == 1), node) for node, names in choices.items()}
