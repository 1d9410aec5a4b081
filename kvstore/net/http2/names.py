"""Formats the host names that a client sends in TLS (SNI) and in HTTP/2 (`:authority`).

Proxies use these names to route requests.
"""


def server_name(host: str) -> bytes | None:
    """Returns the TLS server name (SNI), or None for an IP address (RFC 6066, section 3)."""
    if ":" in host or host.replace(".", "").isdecimal():
        return None
    return ascii_name(host.removesuffix("."))


def authority(host: str, port: int) -> str:
    """Returns the value of `:authority` (RFC 9113, 8.3.1)."""
    return f"[{host}]:{port}" if ":" in host else f"{ascii_name(host).decode()}:{port}"


def ascii_name(host: str) -> bytes:
    """Returns `host` as an ASCII DNS name.

    The IDNA codec is slow to load, so it is used only for a name that is not ASCII.
    """
    return host.encode("ascii" if host.isascii() else "idna")
