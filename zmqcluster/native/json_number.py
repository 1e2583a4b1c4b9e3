"""A number of JSON that keeps its digits, because the type that it is meant for may be ``Decimal``.

On the wire it is an object with the float and the text. The codec decodes it as that float. Only a converter reads
the text.
"""

import math
from decimal import Decimal
from typing import Self

from zmqcluster.native.shapes.library_shape import ENCODED, LibraryShape

NUMBER_TAG = "json.number"
SHORT_MAX = 15  # a float holds this many digits


class Number(float):
    """A number with a fraction or an exponent, and its ``text``."""

    text: str

    def __new__(cls, text: str) -> Self:
        number = super().__new__(cls, text)
        number.text = text
        return number


NUMBER_SHAPE = LibraryShape(
    Number, (ENCODED, "text"), lambda number: (float(number), number.text), lambda cls, number, text: float(number)
)


def sendable_number(text: str) -> float:
    """Return a number of JSON as a float, or as a Number if a float would change its value. Raises ValueError."""
    number = float(text)
    if math.isinf(number):
        raise ValueError(f"the number {text:.40} is too large for a float")
    is_short = len(text) <= SHORT_MAX and abs(number) > 1e-300  # the smallest floats hold fewer digits
    if is_short or text == repr(number):
        return number
    try:
        is_exact = Decimal(text) == Decimal(repr(number))
    except ArithmeticError:  # its exponent is too small even for a Decimal
        return number
    return number if is_exact else Number(text)
