"""Parses and formats numbers exactly as Redis does. Parsers raise RedisError."""

import math
import re
from fractions import Fraction
from typing import Final

from kvstore.gateways.redis.core.layout import DATABASES, KeyLayout
from kvstore.gateways.redis.core.replies import RedisError

INT_MIN: Final = -(1 << 63)
INT_MAX: Final = (1 << 63) - 1
NOT_AN_INTEGER: Final = "ERR value is not an integer or out of range"
NOT_A_FLOAT: Final = "ERR value is not a valid float"

LongDouble = Fraction | float
"""A C `long double`: a fraction with a 64-bit mantissa, or an infinite float."""

_INTEGER: Final = re.compile(rb"0|-?[1-9][0-9]{0,18}")
_DECIMAL: Final = re.compile(rb"[+-]?([0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]{1,4})?")
_HEXADECIMAL: Final = re.compile(rb"(?i)[+-]?0x[0-9a-f]+(?:\.[0-9a-f]*)?(?:p[+-]?[0-9]{1,2})?")
_INFINITY: Final = re.compile(rb"(?i)[+-]?inf(?:inity)?")
_DIGITS_MAX: Final = 4000
"""Python refuses to convert between int and text beyond 4,300 digits."""
_LONG_DOUBLE_MAX: Final = 10**_DIGITS_MAX


def parse_int(data: bytes, error: str = NOT_AN_INTEGER) -> int:
    """Parses a signed 64-bit integer without spaces, a plus sign or leading zeros."""
    if _INTEGER.fullmatch(data) and INT_MIN <= (number := int(data)) <= INT_MAX:
        return number
    raise RedisError(error)


def parse_count(data: bytes, error: str = "ERR value is out of range, must be positive") -> int:
    """Parses an integer of 0 or more."""
    number = parse_int(data, error)
    if number < 0:
        raise RedisError(error)
    return number


def parse_database(data: bytes, layout: KeyLayout) -> int:
    """Parses the number of a database."""
    number = parse_int(data)
    if not -(1 << 31) <= number < 1 << 31:
        raise RedisError("ERR value is out of range, value must between -2147483648 and 2147483647")
    if not 0 <= number < DATABASES:
        raise RedisError("ERR DB index is out of range")
    if number not in layout.databases:
        raise RedisError(
            "ERR DB index is out of range: with a --prefix that ends in a letter or digit, there"
            f" are 10 databases. Append 1 to the prefix to reach this one as {number - 10}"
        )
    return number


def add_ints(number: int, increment: int) -> int:
    """Returns the sum. Raises RedisError if it does not fit in a signed 64-bit integer."""
    if not INT_MIN <= number + increment <= INT_MAX:
        raise RedisError("ERR increment or decrement would overflow")
    return number + increment


def parse_float(data: bytes, error: str = NOT_A_FLOAT) -> float:
    """Parses a double. Accepts "inf", but neither "nan" nor a number that a double cannot hold."""
    if len(data) > _DIGITS_MAX:
        raise RedisError(error)
    if match := _DECIMAL.fullmatch(data):
        number = float(data)
        if math.isfinite(number) and (number or not match[1].strip(b"0.")):
            return number
    elif _INFINITY.fullmatch(data):
        return float(data)
    elif len(data) < 100 and _HEXADECIMAL.fullmatch(data):
        return float.fromhex(data.decode())
    raise RedisError(error)


def parse_long_double(data: bytes, error: str = NOT_A_FLOAT) -> LongDouble:
    """Parses an operand of INCRBYFLOAT or HINCRBYFLOAT."""
    if len(data) <= _DIGITS_MAX and _DECIMAL.fullmatch(data):
        number = Fraction(data.decode())
        if abs(number) >= _LONG_DOUBLE_MAX:
            raise RedisError(error)
        return _round_to_long_double(number)
    double = parse_float(data, error)
    return Fraction(double) if math.isfinite(double) else double


def add_long_doubles(number: LongDouble, increment: LongDouble) -> bytes:
    """Returns the sum as text, with at most 17 decimal places and no exponent."""
    if (
        isinstance(number, float)
        or isinstance(increment, float)
        or abs(number + increment) >= _LONG_DOUBLE_MAX
    ):
        raise RedisError("ERR increment would produce NaN or Infinity")
    scaled = round(_round_to_long_double(number + increment) * 10**17)
    digits = b"%d.%017d" % divmod(abs(scaled), 10**17)
    return (b"-" if scaled < 0 else b"") + digits.rstrip(b"0").removesuffix(b".")


def _round_to_long_double(number: Fraction) -> Fraction:
    """Rounds to a mantissa of 64 bits."""
    exponent = number.numerator.bit_length() - number.denominator.bit_length()
    if abs(number) >= Fraction(2) ** exponent:
        exponent += 1
    unit = Fraction(2) ** (exponent - 64)
    return round(number / unit) * unit


def parse_timeout_s(data: bytes) -> float | None:
    """Parses the timeout of a blocking command, in seconds. Returns None for 0: no timeout."""
    seconds = parse_float(data, "ERR timeout is not a float or out of range")
    if seconds < 0:
        raise RedisError("ERR timeout is negative")
    if seconds * 1000 > INT_MAX:
        raise RedisError("ERR timeout is out of range")
    return seconds or None
