"""Stored records and values, as callers have them."""

from __future__ import annotations

import json
from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, ClassVar, Generic, TypeVar, overload

from kvstore.codec.byteslist import CodecError
from kvstore.codec.record import Record, decode_record, record_value
from kvstore.errors import CorruptionError, InvalidArgument

D = TypeVar("D")
T = TypeVar("T")
if TYPE_CHECKING:
    from typing_extensions import TypeVar as TypeVarWithDefault

    V = TypeVarWithDefault("V", default=bytes)
else:
    V = TypeVar("V")
"""What a client takes and gives as values."""


@dataclass(frozen=True, slots=True)
class Codec(Generic[T]):
    """How the values of a client are stored; see `AsyncClient.with_codec`.

    `Codec(Order.model_dump_json, Order.model_validate_json)` is one for models of pydantic. Equal
    values should be encoded alike, for `if_value`.
    """

    encode: Callable[[T], bytes | str]
    decode: Callable[[bytes], T]

    TEXT: ClassVar[Codec[str]]
    """str, as UTF-8."""
    JSON: ClassVar[Codec[Any]]
    """What `json` can write: dicts, lists, str, numbers, True, False and None."""

    def encoded(self, name: str, value: T) -> bytes:
        """`value` as it is stored; raises InvalidArgument."""
        try:
            data = self.encode(value)
            return data.encode() if isinstance(data, str) else data
        except Exception as problem:  # whatever the codec raises for what it cannot write
            raise InvalidArgument(f"{name} cannot be encoded: {problem}") from problem

    def value_of(self, key: bytes | str, record: bytes) -> T:
        """The value in a stored record; raises InvalidArgument."""
        return self.decoded(key, value_of(key, record))

    def decoded(self, key: bytes | str, data: bytes) -> T:
        """The value that is stored as `data`; raises InvalidArgument."""
        try:
            return self.decode(data)
        except Exception as problem:  # whatever the codec raises for what it cannot read
            raise InvalidArgument(
                f"the value of key {key!r} was not stored by this codec: {problem}"
            ) from problem


def _as_json(value: object) -> str:
    return json.dumps(value, ensure_ascii=False, separators=(",", ":"), sort_keys=True)


Codec.TEXT = Codec(str.encode, bytes.decode)
Codec.JSON = Codec(_as_json, json.loads)


class ByKey(dict[bytes, T]):
    """A dict by key as bytes, in which a key may also be looked up as str."""

    __slots__ = ()

    if TYPE_CHECKING:

        def __getitem__(self, key: bytes | str) -> T: ...

    @overload
    def get(self, key: bytes | str, default: None = None, /) -> T | None: ...
    @overload
    def get(self, key: bytes | str, default: T, /) -> T: ...
    @overload
    def get(self, key: bytes | str, default: D, /) -> T | D: ...
    def get(self, key: object, default: object = None, /) -> object:
        """See dict."""
        return super().get(_name(key), default)

    def __missing__(self, key: object) -> T:
        if isinstance(key, str) and (name := key.encode()) in self:
            return self[name]
        raise KeyError(key)

    def __contains__(self, key: object) -> bool:
        return super().__contains__(_name(key))


def _name(key: object) -> Any:
    return key.encode() if isinstance(key, str) else key


def record_of(key: bytes | str, record: bytes) -> Record:
    """The record in `record`; raises CorruptionError."""
    try:
        return decode_record(record)
    except CodecError as problem:
        raise CorruptionError(f"the record of key {key!r}: {problem}") from problem


def value_of(key: bytes | str, record: bytes) -> bytes:
    """The value in `record`; raises CorruptionError."""
    try:
        return record_value(record)
    except CodecError as problem:
        raise CorruptionError(f"the record of key {key!r}: {problem}") from problem
