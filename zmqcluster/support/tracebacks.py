"""``trace_of``: the text of a traceback, for a server that bad messages crash at the same line again and again.

Python parses the source of each frame to underline the failing expression, which takes longer than the restart of a
server. So the text of the frames is cached.
"""

import traceback
from types import CodeType

STACKS_MAX = 64

Stack = tuple[tuple[CodeType, str, int, int], ...]  # equal code may be in several files

_texts: dict[Stack, str] = {}


def trace_of(error: BaseException) -> str:
    """Return the text of ``traceback.format_exception``."""
    is_chained = error.__cause__ is not None or error.__context__ is not None or isinstance(error, BaseExceptionGroup)
    has_hint = isinstance(error, NameError | AttributeError | ImportError)  # which Python finds in the last frame
    if is_chained or has_hint or error.__traceback__ is None:
        return "".join(traceback.format_exception(error))
    places = []
    entry = error.__traceback__
    while True:
        code = entry.tb_frame.f_code
        places.append((code, code.co_filename, entry.tb_lasti, entry.tb_lineno))
        if entry.tb_next is None:
            break
        entry = entry.tb_next
    stack = tuple(places)
    text = _texts.get(stack)
    if text is None:
        if len(_texts) >= STACKS_MAX:
            _texts.clear()
        text = _texts[stack] = "".join(traceback.format_tb(error.__traceback__))
    return f"Traceback (most recent call last):\n{text}{''.join(traceback.format_exception_only(error))}"
