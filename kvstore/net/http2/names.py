"""The names under which a caller asks for a host: proxies route by them."""

from __future__ import annotations


def server_name(host: str) -> bytes | None:
    """The name for a TLS handshake (SNI); None for an IP address (RFC 6066, section 3)."""
    if ":" in host or host.replace(".", "").isdecimal():
        return None
    return ascii_name(host.removesuffix("."))


def authority(host: str, port: int) -> str:
    """The value of `:authority` (RFC 9113, 8.3.1)."""
    return f"[{host}]:{port}" if ":" in host else f"{ascii_name(host).decode()}:{port}"


def ascii_name(host: str) -> bytes:
    """The host as DNS has it. Only an international name loads the IDNA codec, which is slow."""
    return host.encode("ascii" if host.isascii() else "idna")
