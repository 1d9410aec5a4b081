"""Protects the dashboard from requests by other web sites. Pure.

The page is open to anyone who reaches its port. Other sites can reach it too, through a visitor's
browser. Browsers report where a request comes from, and these rules rely on that:

- The Host header exposes DNS rebinding: only IP addresses, localhost and the host of --listen are
  accepted.
- Origin and Sec-Fetch-Site expose cross-site requests.
- Changes also need a secret, which appears only in the URL that the command prints.
"""

from __future__ import annotations

from hmac import compare_digest
from http import HTTPStatus
from ipaddress import ip_address

from kvstore.dashboard.web import refusal
from kvstore.net.http1 import HttpRequest, Response

SECRET_HEADER = "x-kvstore-secret"  # noqa: S105 - a name


def stranger(request: HttpRequest, name: str) -> Response | None:
    """Returns an error response for a cross-site or DNS-rebinding request, and None otherwise.

    `listen_host` is the host of --listen: the only DNS name besides localhost that is accepted.
    """
    host = request.headers.get("host", "")
    if not _is_here(_host_of(host), name):
        return refusal(
            HTTPStatus.MISDIRECTED_REQUEST,
            f"the dashboard is not at {host[:100]!r}: use the address that the command printed",
        )
    origin = request.headers.get("origin")
    site = request.headers.get("sec-fetch-site", "same-origin")
    visits = request.method == "GET" and request.headers.get("sec-fetch-mode") == "navigate"
    if origin not in (None, f"http://{host}") or (
        site not in ("same-origin", "none") and not visits
    ):
        return refusal(HTTPStatus.FORBIDDEN, "requests from other web sites are refused")
    return None


def unentitled(request: HttpRequest, secret: str | None) -> Response | None:
    """Returns an error response if the request may not change the cluster, or else None.

    If `secret` is None, the dashboard is read-only and all changes are refused.
    """
    if secret is None:
        return refusal(
            HTTPStatus.FORBIDDEN,
            "this dashboard only reads: start it with kvstore dashboard --allow-changes",
        )
    shown = request.headers.get(SECRET_HEADER, "")
    if "origin" not in request.headers or not compare_digest(shown.encode(), secret.encode()):
        return refusal(
            HTTPStatus.FORBIDDEN, "for changes, open the whole address that the command printed"
        )
    return None


def _host_of(host: str) -> str:
    """Strips the port from a Host header."""
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return host.partition(":")[0]


def _is_here(host: str, name: str) -> bool:
    if host.lower() in ("localhost", name.lower()):
        return True
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
