"""What the web server and the workers agree on. The web server imports neither the worker nor the model."""

from collections.abc import Iterator
from dataclasses import dataclass


@dataclass
class Token:
    text: str
    worker: int  # the pid
    batch_size: int


class BadPrompt(Exception):
    """The model cannot answer this prompt."""


def generate(prompt: str, *, tokens_max: int = 200) -> Iterator[Token]:
    """Only the signature counts: ``bus.proxy`` never calls this function."""
    raise NotImplementedError
