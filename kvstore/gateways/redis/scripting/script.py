"""A script's text, and what its first line declares."""

import hashlib
from typing import Final, NamedTuple, Self

from kvstore.gateways.redis.core.replies import RedisError, decode_text

_FLAGS: Final = frozenset(
    {b"no-writes", b"allow-oom", b"allow-stale", b"no-cluster", b"allow-cross-slot-keys"}
)


class LuaScript(NamedTuple):
    """A Lua script's source, its SHA-1, and the flags that its `#!lua` line declares."""

    source: bytes
    sha1: bytes
    """The script's SHA-1, in lower-case hexadecimal digits."""
    flags: frozenset[bytes] | None
    """The flags in the shebang, or None without a shebang."""

    @classmethod
    def parse(cls, source: bytes) -> Self:
        """Parses a script's shebang, without compiling.

        Raises RedisError if the shebang is invalid.
        """
        return cls(
            source, sha1_of(source), _parse_shebang(source) if source.startswith(b"#!") else None
        )

    @property
    def body(self) -> bytes:
        """The Lua code. The shebang's line is left empty, so that line numbers stay the same."""
        return self.source if self.flags is None else self.source[self.source.index(b"\n") :]


def sha1_of(source: bytes) -> bytes:
    """Returns the name under which EVALSHA finds a script."""
    return hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()


def _parse_shebang(source: bytes) -> frozenset[bytes]:
    line, newline, _ = source.partition(b"\n")
    if not newline:
        raise RedisError("ERR Invalid script shebang")
    engine, *options = line.split()
    if engine != b"#!lua":
        raise RedisError(f"ERR Unexpected engine in script shebang: {decode_text(engine)}")
    flags: list[bytes] = []
    for option in options:
        if not option.startswith(b"flags="):
            raise RedisError(f"ERR Unknown lua shebang option: {decode_text(option)}")
        flags += filter(None, option.removeprefix(b"flags=").split(b","))
    for flag in flags:
        if flag not in _FLAGS:
            raise RedisError(f"ERR Unexpected flag in script shebang: {decode_text(flag)}")
    return frozenset(flags)
