"""Parses the URL of a Redis server. No error quotes the URL, which may contain a password."""

import os
import re
from dataclasses import dataclass, field
from typing import Final
from urllib.parse import parse_qsl, unquote_to_bytes, urlsplit

from kvstore.errors import ConfigurationError

PASSWORD_VARIABLE: Final = "REDISCLI_AUTH"  # noqa: S105 - a name
"""The variable from which redis-cli takes its password, too."""
_USES_TLS: Final = {"redis": False, "rediss": True, "valkey": False, "valkeys": True}
_TLS_OPTIONS: Final = ("ssl_ca_certs", "ssl_certfile", "ssl_keyfile")
_PORT_DEFAULT: Final = 6379


@dataclass(frozen=True, slots=True)
class RedisAddress:
    """Where a Redis server is, and how to log in. Its text is the host and the port."""

    host: str
    port: int
    database: int | None
    """The only database to copy, or None for all."""
    user: bytes = field(repr=False)
    password: bytes = field(repr=False)
    tls_files: dict[str, str] | None
    """The paths of certificates and keys by redis-py's names, or None without TLS."""

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_url(url: str) -> RedisAddress:
    """Returns the address in `url`. Raises ConfigurationError."""
    try:
        parts = urlsplit(url)
        port = parts.port or _PORT_DEFAULT
        (parts.hostname or "").encode("idna")
    except ValueError:
        raise _malformed() from None
    if (
        parts.scheme not in _USES_TLS
        or not parts.hostname
        or not re.fullmatch(r"/?|/[0-9]{1,9}", parts.path)
        or "#" in url
        or "@" in parts.query
    ):
        raise _malformed()
    files, uses_tls = dict(parse_qsl(parts.query, keep_blank_values=True)), _USES_TLS[parts.scheme]
    if not set(files) <= set(_TLS_OPTIONS if uses_tls else ()):
        raise ConfigurationError(
            f"the only options of the URL are {', '.join(_TLS_OPTIONS)}, and they need rediss://"
        )
    return RedisAddress(
        parts.hostname,
        port,
        int(parts.path[1:]) if parts.path[1:] else None,
        unquote_to_bytes(os.fsencode(parts.username or "")),
        unquote_to_bytes(os.fsencode(parts.password or ""))
        or os.fsencode(os.environ.get(PASSWORD_VARIABLE, "")),
        files if uses_tls else None,
    )


def _malformed() -> ConfigurationError:
    return ConfigurationError(
        "the URL must have the form redis://[USER[:PASSWORD]@]HOST[:PORT][/DATABASE], or begin with"
        f" rediss:// for TLS; percent-encode the password, or put it into {PASSWORD_VARIABLE}"
    )
