"""The library `bit`: operations on signed 32-bit integers."""

import operator
from collections.abc import Callable
from functools import reduce
from typing import Any, Final

from kvstore.gateways.redis.scripting.worker.values import to_number

_MASK: Final = 0xFFFF_FFFF


def _unsigned(value: Any) -> int:
    return round(to_number(value)) & _MASK


def _signed(bits: int) -> int:
    return ((bits & _MASK) ^ (1 << 31)) - (1 << 31)


def _fold(operation: Callable[[int, int], int]) -> Callable[..., int]:
    return lambda first, *rest: _signed(reduce(operation, map(_unsigned, rest), _unsigned(first)))


def _shift(operation: Callable[[int, int], int]) -> Callable[..., int]:
    return lambda value, count: _signed(operation(_unsigned(value), _unsigned(count) & 31))


def _tohex(value: Any, digits: Any = 8) -> bytes:
    count = _signed(_unsigned(digits))
    formatted = (b"%08X" if count < 0 else b"%08x") % _unsigned(value)
    return formatted[8 - min(abs(count), 8) :]


FUNCTIONS: Final[dict[bytes, Callable[..., Any]]] = {
    b"tobit": lambda value: _signed(_unsigned(value)),
    b"tohex": _tohex,
    b"bnot": lambda value: _signed(~_unsigned(value)),
    b"bswap": lambda value: int.from_bytes(_unsigned(value).to_bytes(4), "little", signed=True),
    b"band": _fold(operator.and_),
    b"bor": _fold(operator.or_),
    b"bxor": _fold(operator.xor),
    b"lshift": _shift(operator.lshift),
    b"rshift": _shift(operator.rshift),
    b"arshift": _shift(lambda bits, count: _signed(bits) >> count),
    b"rol": _shift(lambda bits, count: bits << count | bits >> (32 - count)),
    b"ror": _shift(lambda bits, count: bits >> count | bits << (32 - count)),
}
