"""Masking of secrets in users' text, by their names or their places. Its patterns are slow to compile."""

import re

from zmqcluster.support.constants import MASK

WORDS = (
    r"pass(?:word|wd|phrase)s?|secrets?|token|(?:api|access|private|signing|session)[-_ ]?keys?"
    r"|(?:api|access|refresh|auth)[-_ ]?tokens|authorization|cookies?|credentials?"
)
NAME = re.compile(rf"(?:{WORDS})(?![a-z])", re.IGNORECASE)
WORD_START = re.compile(r"(?<=[a-z])(?=[A-Z])")  # in camelCase
URL_PASSWORD = re.compile(r"(://[^/\s:@]{0,200}:)[^\s/]{1,500}(?=@)")
BEARER = re.compile(r"(\bBearer )[\w.~+/=-]{8,}")
NAMED = re.compile(rf"""((?:{WORDS})["']?(?:=|(?<=["']): ?))(?:"[^"]*"|'[^']*'|[^\s&,;)]+)""", re.IGNORECASE)
# A search for NAMED tries all WORDS at each character. But its matches have one of these signs, which are found fast.
SIGN = re.compile(r"""[=:](?<=[^\W\d]{3}=|[^\W\d]{2}["'][=:])""")
NAME_CHARS_MAX = 32  # more than any of WORDS has


def is_secret_name(name: object) -> bool:
    """Whether an attribute, field, parameter or key with this name probably holds a secret."""
    return isinstance(name, str) and NAME.search(WORD_START.sub("_", name)) is not None


def masked_text(text: str) -> str:
    """Return ``text`` without the passwords of URLs, bearer tokens, and values such as ``password=...``."""
    text = URL_PASSWORD.sub(rf"\1{MASK}", text)
    if "Bearer " in text:
        text = BEARER.sub(rf"\1{MASK}", text)
    if _may_name_a_secret(text):
        text = NAMED.sub(rf"\1{MASK}", text)
    return text


def _may_name_a_secret(text: str) -> bool:
    searched = 0
    for sign in SIGN.finditer(text):
        if NAME.search(text, max(searched, sign.start() - NAME_CHARS_MAX), sign.start()):
            return True
        searched = sign.end()
    return False
