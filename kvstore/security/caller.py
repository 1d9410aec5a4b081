"""The identity of a caller, as established by its connection and its call."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Caller:
    """The identity behind a connection, or behind a call on that connection."""

    peer: str
    """The remote address, for logs and limits; empty if unknown."""
    user: str | None = None
    """The user that a token or a certificate has authenticated."""
    node: str | None = None
    """The node that a certificate has authenticated."""
    is_encrypted: bool = False
    token_id: str = ""
    """The id of the token that the caller has presented; empty without a well-formed token."""
    certificate_validity_s: tuple[float, float] | None = None
    """The Unix times between which a user's certificate is valid; None without one."""
