"""The host names that a client sends in TLS and HTTP/2, by which proxies route."""

from __future__ import annotations


def server_name(host: str) -> bytes | None:
    """Returns the TLS server name (SNI), or None for an IP address (RFC 6066, section 3)."""
    if ":" in host or host.replace(".", "").isdecimal():
        return None
    return ascii_name(host.removesuffix("."))


def authority(host: str, port: int) -> str:
    """Returns the value of `:authority` (RFC 9113, 8.3.1)."""
    return f"[{host}]:{port}" if ":" in host else f"{ascii_name(host).decode()}:{port}"


def ascii_name(host: str) -> bytes:
    """Returns the host's DNS name. Only an international name loads the slow IDNA codec."""
    return host.encode("ascii" if host.isascii() else "idna")
