"""``Needs``: all that a Bus has ever sent to or taken from, and its pools. Its entry lists them.

    SEND  meets TAKE     a publisher and a subscriber, a caller and a service, an enqueuer and a consumer
    SHARE meets SHARE    the members of a pool

A need is a role and a *path*: a *channel*, such as a scope, and the tokens of a topic or pattern in it. Each token is
hashed, so that the size of an entry has a bound. A collision, or a wildcard in a topic, only adds a connection.

Invariant: what a node sends and takes only widens. A share ends with the membership, because the nearest members of a
pool stand in for all others.
"""

from collections import Counter
from collections.abc import Iterable
from functools import lru_cache
from zlib import crc32

SEND = "send"
TAKE = "take"
SHARE = "share"
EVERYBODY = "everybody"  # in an entry, in place of a role and a path

ONE = "*"
ANYTHING = ">"
PATHS_MAX = 64  # of one role. Each new path rewrites the entry
WIDENED_MIN = PATHS_MAX // 4  # so many paths become one pattern
TOKENS_MAX = 8

NeedPath = tuple[str, ...]


@lru_cache(maxsize=256)
def path_of(channel: str, pattern: str) -> NeedPath:
    path = [_hashed(channel)]
    for token in pattern.split(".", TOKENS_MAX):
        if token == ANYTHING or len(path) > TOKENS_MAX:
            return (*path, ANYTHING)
        path.append(ONE if token == ONE else _hashed(token))
    return tuple(path)


def _hashed(text: str) -> str:
    return f"{crc32(text.encode(errors='surrogatepass')):x}"


class Paths:
    """The paths of one role."""

    def __init__(self) -> None:
        self.all: set[NeedPath] = set()
        self._patterns: set[NeedPath] = set()  # those of them that have a wildcard

    def add(self, path: NeedPath) -> None:
        self.all.add(path)
        if ONE in path or ANYTHING in path:
            self._patterns.add(path)

    def covers(self, path: NeedPath) -> bool:
        return path in self.all or any((*path[:length], ANYTHING) in self._patterns for length in range(len(path)))

    def meets_path(self, path: NeedPath) -> bool:
        candidates = self.all if ONE in path or ANYTHING in path else self._patterns
        return path in self.all or any(_overlap(path, each) for each in candidates)

    def meets(self, other: Paths) -> bool:
        if not self.all or not other.all:
            return False
        return any(map(other.meets_path, self.all))

    def widen(self) -> None:
        """Replace the paths below the longest beginning that many of them have."""
        counts = Counter(path[:length] for path in self.all for length in range(len(path)))
        beginning = max((each for each in counts if counts[each] >= WIDENED_MIN), key=lambda each: (len(each), each))
        replaced = {path for path in self.all if len(path) > len(beginning) and path[: len(beginning)] == beginning}
        self.all -= replaced
        self._patterns -= replaced
        self.add((*beginning, ANYTHING))


class Needs:
    """``listed`` is the form that an entry has. A node that ``needs_everybody`` connects to all programs."""

    def __init__(self, listed: Iterable[str] = ()) -> None:
        self.needs_everybody = False
        self.paths = {SEND: Paths(), TAKE: Paths(), SHARE: Paths()}
        for each in listed:
            role, _, path = each.partition(" ")
            if role in self.paths:
                self.paths[role].add(tuple(path.split(".")))
            else:  # also a role of a later release
                self.needs_everybody = True

    def listed(self) -> tuple[str, ...]:
        listed = [f"{role} {'.'.join(path)}" for role, paths in self.paths.items() for path in sorted(paths.all)]
        return (EVERYBODY, *listed) if self.needs_everybody else tuple(listed)

    def add(self, role: str, path: NeedPath) -> bool:
        """Return whether the needs have widened."""
        paths = self.paths[role]
        if paths.covers(path):
            return False
        paths.add(path)
        if len(paths.all) > PATHS_MAX:
            paths.widen()
        return True

    def set_shares(self, paths: Iterable[NeedPath]) -> bool:
        """Return whether the needs have changed."""
        before = self.paths[SHARE].all
        self.paths[SHARE] = Paths()
        for path in paths:
            self.add(SHARE, path)
        return self.paths[SHARE].all != before

    def add_everybody(self) -> bool:
        """Return whether the needs have widened."""
        is_new = not self.needs_everybody
        self.needs_everybody = True
        return is_new

    def sends_to(self, other: Needs, channel: str | None = None) -> bool:
        """Return whether this node may send what the other takes, by default in any channel."""
        sent, taken = self.paths[SEND], other.paths[TAKE]
        if channel is None:
            return sent.meets(taken)
        whole = path_of(channel, ANYTHING)
        in_channel = (whole if path == (ANYTHING,) else path for path in sent.all if _overlap(path, whole))
        return any(map(taken.meets_path, in_channel))


def _overlap(one: NeedPath, other: NeedPath) -> bool:
    """Return whether any topic matches both."""
    for first, second in zip(one, other, strict=False):
        if ANYTHING in (first, second):
            return True
        if first != second and ONE not in (first, second):
            return False
    return len(one) == len(other)
