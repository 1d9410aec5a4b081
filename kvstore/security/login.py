"""The credentials sent with each call: a token, or the user for whom a node forwards the call.

Tokens travel as `authorization: Bearer …`, which any gRPC client can send.
"""

import time
from pathlib import Path
from typing import Final

from kvstore.errors import ConfigurationError, InvalidArgument
from kvstore.security.redaction import redacted
from kvstore.security.token_format import TOKEN_PREFIX, id_of_token
from kvstore.small_files import read_small_file

Headers = tuple[tuple[str, str], ...]

TOKEN_HEADER: Final = "authorization"  # noqa: S105 - a name
BEARER: Final = "Bearer "
USER_HEADER: Final = "kvstore-user"
"""Trusted only from nodes. An empty value forwards the call of an anonymous caller."""
TOKEN_ID_HEADER: Final = "kvstore-token-id"  # noqa: S105 - a name
"""Names the token of a forwarded call, since the forwarder may have missed its revocation."""
RELOAD_INTERVAL_S: Final = 0.5
"""The shortest interval between routine checks of a token file for changes."""


class Login:
    """Supplies the authentication headers for calls, and reloads a token file when it changes."""

    __slots__ = ("_file", "_file_version", "_headers", "_more", "_next_reload_s")

    def __init__(self, headers: Headers = (), file: Path | None = None, more: Headers = ()) -> None:
        self._headers = headers + more
        self._more = more
        self._file = file
        self._next_reload_s = 0.0
        self._file_version: tuple[int, int] | None = None

    def __repr__(self) -> str:
        """Describes the login without revealing the token."""
        return f"<Login of {'nobody' if self._headers == self._more else self._headers[0][0]}>"

    def with_headers(self, more: Headers) -> Login:
        """Returns a login that sends `more` with each call too."""
        return Login(self._headers, self._file, more)

    @property
    def headers(self) -> Headers:
        """The headers for the next call, with the file's current token if there is a file."""
        if self._file is not None and time.monotonic() >= self._next_reload_s:
            self._reload()
        return self._headers

    @property
    def may_change(self) -> bool:
        """Whether the token comes from a file, and so may be replaced while the client runs."""
        return self._file is not None

    @property
    def token_id(self) -> str:
        """The id of the token that this login sends; empty if it sends none."""
        return token_id_in(dict(self._headers).get(TOKEN_HEADER, ""))

    def reload_after_refusal(self, refused: Headers) -> bool:
        """Rereads the token file, and returns whether the token now differs from that in the
        `refused` headers, so that a retry may succeed."""
        self._reload()
        return self._headers != refused

    def _reload(self) -> None:
        """Reloads the file if it has changed. Keeps the current token if the file is unreadable."""
        self._next_reload_s = time.monotonic() + RELOAD_INTERVAL_S
        file = self._file
        if file is None:
            return
        try:
            found = file.stat()
            if (found.st_mtime_ns, found.st_ino) != self._file_version:
                self._headers = _token_headers(_read_text(file)) + self._more
                self._file_version = (found.st_mtime_ns, found.st_ino)
        except OSError, ValueError:
            return


NO_LOGIN: Final = Login()


def with_token(token: str | Path) -> Login:
    """Returns a login that sends `token`, or the current content of a token file.

    Raises InvalidArgument if the token is malformed, and ConfigurationError if the file cannot be
    read. Errors never quote a token.
    """
    if isinstance(token, str):
        return Login(_token_headers(token))
    try:
        text = _read_text(token)
    except (OSError, ValueError) as problem:
        reason = problem.strerror if isinstance(problem, OSError) else "it is not a text file"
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


def forwarding_login(user: str, token_id: str = "") -> Login:
    """Returns the login with which a node forwards the calls of `user` (empty: anonymous).

    `token_id` names the user's token, and is empty if the user has presented a certificate.
    """
    token = ((TOKEN_ID_HEADER, token_id),) if token_id else ()
    return Login(((USER_HEADER, user), *token))


def parse_bearer_token(authorization: str) -> str:
    """Returns the token in a header value. The scheme is case-insensitive (RFC 9110, 11.1)."""
    has_scheme = authorization[: len(BEARER)].lower() == BEARER.lower()
    return authorization[len(BEARER) :] if has_scheme else authorization


def token_id_in(authorization: str) -> str:
    """Returns the id of the token in a header value, or "" if the token is malformed."""
    return id_of_token(parse_bearer_token(authorization))


def _read_text(file: Path) -> str:
    """Reads a text file in UTF-8, or in the UTF-16 that Windows PowerShell writes."""
    import webencodings  # noqa: PLC0415 - most programs read no token file

    text: str = webencodings.decode(read_small_file(file), "utf-8", "strict")[0]
    return text


def _token_headers(text: str) -> Headers:
    token = text.strip()
    if not id_of_token(token):
        raise InvalidArgument(
            f"the token is malformed: tokens begin with {TOKEN_PREFIX}_, and kvstore user"
            " token makes them"
        )
    return ((TOKEN_HEADER, BEARER + token),)
