"""A tiny language model, which knows the words that follow each word of one text. Replace it with your own."""

import random
import time
from collections import defaultdict
from itertools import pairwise

CONTEXT_WORDS_MAX = 500
STEP_S = 0.05
TEXT = """
the ship leaves the harbour at dawn and the crew watches the coast . the wind fills the sails and the ship turns
north . the captain reads the chart and the crew mends the nets . the coast fades and the wind grows cold .
"""

FOLLOWERS = defaultdict(list)
for word, follower in pairwise(TEXT.split()):
    FOLLOWERS[word].append(follower)


def next_words(texts: list[list[str]]) -> list[str | None]:
    """Return the next word of each text, or None for a text that is complete."""
    time.sleep(STEP_S)  # as on a GPU, a step takes as long for a whole batch as for one text
    return [next_word(words) for words in texts]


def next_word(words: list[str]) -> str | None:
    if words.count(".") >= 3:
        return None
    return random.Random(" ".join(words)).choice(FOLLOWERS.get(words[-1], ["the"]))
