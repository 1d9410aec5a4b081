"""Protects the dashboard from requests by other web sites. Does no I/O.

The dashboard is open to anyone who can reach its port. Other web sites can reach it too,
through a visitor's browser. Browsers report where a request comes from, and the checks rely on
those reports:

- The Host header reveals DNS rebinding. Only IP addresses, localhost and the host of --listen
  are accepted.
- The Origin and Sec-Fetch-Site headers reveal cross-site requests.
- A request that changes the cluster also needs a secret, which appears only in the URL that
  `kvstore dashboard` prints.
"""

from __future__ import annotations

from hmac import compare_digest
from http import HTTPStatus
from ipaddress import ip_address

from kvstore.dashboard.web import error_response
from kvstore.net.http1 import HttpRequest, HttpResponse

SECRET_HEADER = "x-kvstore-secret"  # noqa: S105 - a name


def reject_cross_site(request: HttpRequest, listen_host: str) -> HttpResponse | None:
    """Returns an error response for a cross-site or DNS-rebinding request, and None otherwise.

    `listen_host` is the host of --listen: the only DNS name besides localhost that is accepted.
    """
    host = request.headers.get("host", "")
    if not _is_allowed_host(_host_of(host), listen_host):
        return error_response(
            HTTPStatus.MISDIRECTED_REQUEST,
            f"the dashboard is not at {host[:100]!r}: use the address that the command printed",
        )
    origin = request.headers.get("origin")
    site = request.headers.get("sec-fetch-site", "same-origin")
    is_navigation = request.method == "GET" and request.headers.get("sec-fetch-mode") == "navigate"
    if origin not in (None, f"http://{host}") or (
        site not in ("same-origin", "none") and not is_navigation
    ):
        return error_response(HTTPStatus.FORBIDDEN, "requests from other web sites are refused")
    return None


def reject_unauthorized_change(request: HttpRequest, secret: str | None) -> HttpResponse | None:
    """Returns an error response if the request may not change the cluster, or else None.

    If `secret` is None, the dashboard is read-only and all changes are refused.
    """
    if secret is None:
        return error_response(
            HTTPStatus.FORBIDDEN,
            "this dashboard only reads: start it with kvstore dashboard --allow-changes",
        )
    presented = request.headers.get(SECRET_HEADER, "")
    if "origin" not in request.headers or not compare_digest(presented.encode(), secret.encode()):
        return error_response(
            HTTPStatus.FORBIDDEN, "for changes, open the whole address that the command printed"
        )
    return None


def _host_of(host: str) -> str:
    """Strips the port from a Host header."""
    if host.startswith("["):
        return host[1:].partition("]")[0]
    return host.partition(":")[0]


def _is_allowed_host(host: str, listen_host: str) -> bool:
    if host.lower() in ("localhost", listen_host.lower()):
        return True
    try:
        ip_address(host)
    except ValueError:
        return False
    return True
