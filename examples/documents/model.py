"""A fake language model, which takes a second for each word."""

import time


def summarize(text: str) -> str:
    words = text.split()
    time.sleep(len(words))
    return f"{len(words)} words"
