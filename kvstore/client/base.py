"""The base class of AsyncClient, with the state that features such as transactions need."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Generic, cast

from kvstore.client.dispatch.core import ClientCore, DispatcherAndDeadline
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.key_calls import KeyCallStarter
from kvstore.client.values import Codec, V, value_of
from kvstore.operations.arguments import as_bytes


class ClientBase(Generic[V]):
    """The base class of clients: a key prefix and a value codec on top of shared connections.

    The clients that `prefixed` and `with_codec` return share one ClientCore.
    """

    def __init__(self, core: ClientCore) -> None:
        self._core = core
        self._key_calls: KeyCallStarter = core
        """Starts single-key operations. `Client` replaces it to run them in the calling thread."""
        self._prefix = b""
        """Prepended to every key. Set by `prefixed`."""
        self._raw_key_type: type | None = bytes
        """Keys of this type are sent without conversion. None if the client has a prefix."""
        self._codec: Codec[V] | None = None
        """Converts values. None if values are plain bytes."""
        # Without a codec, V is bytes.
        self._value_of: Callable[[bytes | str, bytes], V] = value_of  # type: ignore[assignment]

    def _add_prefix(self, prefix: bytes) -> None:
        self._prefix += prefix
        self._raw_key_type = None if self._prefix else bytes

    def _full_key(self, key: bytes | str) -> bytes:
        """Returns `key` as it is stored, with the prefix."""
        return self._prefix + as_bytes("key", key)

    def _decode_value(self, key: bytes | str | None, data: bytes | None) -> V | None:
        """Decodes a stored value with the codec, if any. Returns None for None."""
        codec = self._codec
        return data if codec is None or data is None else codec.decoded(key, data)  # type: ignore[return-value]

    def _encode_value(self, name: str, value: V | str) -> bytes:
        """Encodes `value` with the codec, if any.

        `name` is the argument's name in error messages.
        """
        codec = self._codec
        return as_bytes(name, value) if codec is None else codec.encoded(name, cast("V", value))

    def _encode_if_value(self, value: V | str | None) -> bytes | None:
        """Encodes an `if_value` argument. Returns None for None."""
        return None if value is None else self._encode_value("if_value", value)


async def ensure_connected(client: ClientBase[Any], timeout_s: float) -> DispatcherAndDeadline:
    """Connects `client` if necessary, and returns its dispatcher and the deadline of a call."""
    return await client._core.begin(timeout_s)


def started_dispatcher(client: ClientBase[Any]) -> Dispatcher | None:
    """Returns the dispatcher (operation queues) of `client`, or None if it is not ready.

    The dispatcher is ready from the arrival of the first cluster map until the client is
    closed. A node calls this function to queue the calls that it forwards.
    """
    dispatcher = client._core.dispatcher
    return dispatcher if dispatcher is not None and dispatcher.is_started else None
