"""Protects the dashboard from requests by other web sites. Does no I/O.

The dashboard is open to anyone who can reach its port. Other web sites can reach it too,
through a visitor's browser. A request that changes the cluster also needs a secret, which appears
only in the URL that `kvstore dashboard` prints.
"""

from __future__ import annotations

from hmac import compare_digest
from http import HTTPStatus

from kvstore.dashboard.web import error_response
from kvstore.net.http1 import HttpRequest, HttpResponse
from kvstore.security.origins import is_allowed_host, is_cross_site

SECRET_HEADER = "x-kvstore-secret"  # noqa: S105 - a name


def reject_cross_site(request: HttpRequest, listen_host: str) -> HttpResponse | None:
    """Returns an error response for a cross-site or DNS-rebinding request, and None otherwise.

    `listen_host` is the host of --listen: the only DNS name besides localhost that is accepted.
    """
    host = request.headers.get("host", "")
    if not is_allowed_host(host, [listen_host]):
        return error_response(
            HTTPStatus.MISDIRECTED_REQUEST,
            f"the dashboard is not at {host[:100]!r}: use the address that the command printed",
        )
    if is_cross_site(request.headers, allows_links=request.method == "GET"):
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
