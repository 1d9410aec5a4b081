"""Recognizes the requests that other web sites send through a visitor's browser.

Browsers report where a request comes from. The Host header reveals DNS rebinding, and the Origin
and Sec-Fetch-Site headers reveal cross-site requests.
"""

from collections.abc import Collection, Mapping
from functools import lru_cache
from ipaddress import ip_address


def is_allowed_host(host: str, names: Collection[str]) -> bool:
    """Returns whether a Host header has an IP address, localhost, or one of `names`."""
    name = host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0]
    return _is_ip_address(name) or name.lower() in ("localhost", *map(str.lower, names))


def is_cross_site(headers: Mapping[str, str], *, allows_links: bool = False) -> bool:
    """Returns whether a page of another origin has caused a request. Header names are lowercase.

    With `allows_links`, following a link does not count.
    """
    host, origin = headers.get("host"), headers.get("origin")
    if origin is not None and origin not in (f"http://{host}", f"https://{host}"):
        return True
    if allows_links and headers.get("sec-fetch-mode") == "navigate":
        return False
    return headers.get("sec-fetch-site", "none") not in ("same-origin", "none")


@lru_cache(maxsize=16)
def _is_ip_address(name: str) -> bool:
    try:
        ip_address(name)
    except ValueError:
        return False
    return True
