"""What a caller shows with each call: a token, or for which user a node passes the call on.

Tokens travel as `authorization: Bearer …`, as any gRPC client can send them.
"""

from __future__ import annotations

import secrets
import time
from codecs import BOM_UTF16_BE, BOM_UTF16_LE
from pathlib import Path
from typing import Final

from kvstore.errors import ConfigurationError, InvalidArgument
from kvstore.security.access import TOKEN_START, hash_of
from kvstore.security.redaction import redacted

Headers = tuple[tuple[str, str], ...]

TOKEN_HEADER: Final = "authorization"  # noqa: S105 - a name
BEARER: Final = "Bearer "
USER_HEADER: Final = "kvstore-user"
"""Believed of nodes only. Empty: the call is passed on for somebody who has not said who it is."""
LOOK_S: Final = 0.5
"""A file is looked at so often, if calls are made."""


class Login:
    """See the module. `headers` are to be sent with the next call."""

    __slots__ = ("_file", "_headers", "_look_s", "_seen")

    def __init__(self, headers: Headers = (), file: Path | None = None) -> None:
        self._headers = headers
        self._file = file
        self._look_s = 0.0
        self._seen: tuple[int, int] | None = None

    def __repr__(self) -> str:
        """Tells no secret."""
        return f"<Login of {'nobody' if not self._headers else self._headers[0][0]}>"

    @property
    def headers(self) -> Headers:
        """Those of the token that the file has now, where there is a file."""
        if self._file is not None and time.monotonic() >= self._look_s:
            self._look()
        return self._headers

    @property
    def may_change(self) -> bool:
        """Whether another token may take the place of this one."""
        return self._file is not None

    def renewed(self, refused: Headers) -> bool:
        """Whether the file has another token now than in `refused`."""
        self._look()
        return self._headers != refused

    def _look(self) -> None:
        """Reads the file if it has changed. One that cannot be read leaves the token as it was."""
        self._look_s = time.monotonic() + LOOK_S
        file = self._file
        if file is None:
            return
        try:
            found = file.stat()
            if (found.st_mtime_ns, found.st_ino) != self._seen:
                self._headers = _token_headers(_text_in(file))
                self._seen = (found.st_mtime_ns, found.st_ino)
        except (OSError, ValueError):
            return


NO_LOGIN: Final = Login()


def with_token(token: str | Path) -> Login:
    """Shows `token`, or what stands in a file, also after that has changed.

    Raises InvalidArgument where that is no token, and ConfigurationError where no file can be read.
    No error repeats what was given: it may be a secret.
    """
    if isinstance(token, str):
        return Login(_token_headers(token))
    try:
        text = _text_in(token)
    except (OSError, ValueError) as problem:
        reason = problem.strerror if isinstance(problem, OSError) else "it is no text"
        name = redacted(str(token))
        if name != str(token):
            reason = "this is a token, not the name of a file. Put it into one, or in KVSTORE_TOKEN"
        raise ConfigurationError(f"the token in {name} cannot be read: {reason}") from None
    if not text.strip():
        raise InvalidArgument(
            f"the token file {token} is empty. If `>` has just emptied it, an admin or a node's"
            " certificate can make a new token; write that to another file first"
        )
    return Login(_token_headers(text), token)


def passed_on_for(user: str) -> Login:
    """Those of a node that passes on what `user` has asked; empty: it is not known who that is."""
    return Login(((USER_HEADER, user),))


def token_in(authorization: str) -> str:
    """The token in the value of the header. The scheme is case-insensitive (RFC 9110, 11.1)."""
    has_scheme = authorization[: len(BEARER)].lower() == BEARER.lower()
    return authorization[len(BEARER) :] if has_scheme else authorization


def new_token() -> str:
    """A token with 256 bits of chance."""
    return f"{TOKEN_START}_{secrets.token_hex(8)}_{secrets.token_urlsafe(32)}"


def _text_in(file: Path) -> str:
    """The text in a file, as shells write it: that of Windows writes UTF-16."""
    data = file.read_bytes()
    is_wide = data.startswith((BOM_UTF16_LE, BOM_UTF16_BE))
    return data.decode("utf-16" if is_wide else "utf-8-sig")


def _token_headers(text: str) -> Headers:
    token = text.strip()
    if hash_of(token) is None:
        raise InvalidArgument(
            f"what is given as a token is none: tokens begin with {TOKEN_START}_, and kvstore user"
            " token makes them"
        )
    return ((TOKEN_HEADER, BEARER + token),)
