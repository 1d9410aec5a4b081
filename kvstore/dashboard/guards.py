"""Protects the dashboard from other users and from other web sites. Does no I/O.

Every user of the machine can reach the dashboard's port, and so can other web sites, through a
visitor's browser. The secrets that keep them out are in the URL that `kvstore dashboard` prints.
"""

from dataclasses import dataclass
from hmac import compare_digest
from http import HTTPStatus

from kvstore.dashboard.web import error_response
from kvstore.net.http1 import HttpRequest, HttpResponse
from kvstore.security.origins import is_allowed_host, is_cross_site

SECRET_HEADER = "x-kvstore-secret"  # noqa: S105 - a name


@dataclass(frozen=True, slots=True)
class Secrets:
    """What a visitor must know to see the page, and to change the cluster."""

    root: str = ""
    """A slash and a secret, with which all paths begin. Empty if anybody may see the page."""
    changes: str | None = None
    """The secret that changes need. None if the page is read-only."""
    ticket: str = ""
    """A path that leads to `link`, but only once. The browser is started with it, because other
    users can read the browser's command line. Empty if `link` has no secret."""

    @property
    def link(self) -> str:
        """The path and the fragment of the page's URL."""
        return f"{self.root}/#changes={self.changes}" if self.changes else f"{self.root}/"

    def is_ticket(self, path: str) -> bool:
        """Returns whether `path` is the ticket."""
        return bool(self.ticket) and compare_digest(path.encode(), self.ticket.encode())

    def path_below_root(self, path: str) -> str | None:
        """Returns the rest of `path` after the root, or None if it begins with anything else."""
        start, rest = path[: len(self.root)], path[len(self.root) :]
        return rest if compare_digest(start.encode(), self.root.encode()) else None


def reject_cross_site(request: HttpRequest, listen_host: str | None) -> HttpResponse | None:
    """Returns an error response for a cross-site or DNS-rebinding request, and None otherwise.

    `listen_host` is the host of --listen: the only DNS name besides localhost that is accepted.
    None accepts any name, which is safe if all paths have a secret: rebinding does not reveal it.
    """
    host = request.headers.get("host", "")
    if listen_host is not None and not is_allowed_host(host, [listen_host]):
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
