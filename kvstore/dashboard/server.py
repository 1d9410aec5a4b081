"""Serves the page of `kvstore dashboard`, and the JSON endpoints behind it."""

from __future__ import annotations

import asyncio
import errno
import json
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from http import HTTPStatus
from importlib.resources import files
from typing import Final, cast, get_args

from kvstore.client import AsyncClient
from kvstore.client.admin.hot_keys import HotBy, HotKey
from kvstore.client.explanation import explain
from kvstore.dashboard.changes import change
from kvstore.dashboard.guards import stranger, unentitled
from kvstore.dashboard.observer import Observer
from kvstore.dashboard.picture import hot_keys_in, picture_of, rows_of
from kvstore.dashboard.poller import Poller
from kvstore.dashboard.web import json_response, refusal, site_of
from kvstore.errors import ConfigurationError, KVStoreError
from kvstore.net.closing import close_server
from kvstore.net.http1 import HttpRequest, Response, Site
from kvstore.spelling.values import checked_address

DEFAULT_LISTEN: Final = "127.0.0.1:7070"
_PORTS_TRIED: Final = 20
_HOT_S: Final = 2.0
_TYPES: Final = {
    "html": "text/html; charset=utf-8",
    "css": "text/css; charset=utf-8",
    "js": "text/javascript; charset=utf-8",
    "svg": "image/svg+xml",
}


class Dashboard:
    """Routes the page's requests. Changes need `secret`; if it is None, the page is read-only."""

    def __init__(
        self, client: AsyncClient, poller: Poller, *, name: str, secret: str | None = None
    ) -> None:
        self._client = client
        self._poller = poller
        self._name = name
        self._secret = secret
        self._files: Final = _page_files()
        self._hot: Final[dict[str, tuple[int, Response]]] = {}
        """The cached hot keys by measure, with the number of the poll that they belong to."""

    async def answer(self, request: HttpRequest) -> Response:
        """Checks the origin of an HTTP request, routes it, and returns the response."""
        if request.repeats_header:  # the security checks must see one value per header
            return refusal(HTTPStatus.BAD_REQUEST, "malformed HTTP request")
        refused = stranger(request, self._name)
        if refused is not None:
            return refused
        if request.method == "GET":
            return await self._get(request)
        if (request.method, request.path) == ("POST", "/change"):
            return unentitled(request, self._secret) or await self._change(request)
        return refusal(HTTPStatus.METHOD_NOT_ALLOWED, "method not allowed")

    async def _get(self, request: HttpRequest) -> Response:
        match request.path:
            case "/state":
                return self._state(request.query)
            case "/hot":
                return await self._hot_keys(request.query.get("by", b"").decode("latin-1"))
            case "/explain":
                return await self._explain(request.query)
        missing = refusal(HTTPStatus.NOT_FOUND, "there is no such page")
        return self._files.get(request.path, missing)

    def _state(self, query: Mapping[str, bytes]) -> Response:
        """Returns the cluster's state as JSON, for the page to show.

        The query parameter `since` limits the chart data to later intervals. The response is empty
        if the parameter `after` is the number of the latest poll, which the page already has.
        """
        self._poller.ask()
        number, view = self._poller.number, self._poller.observer.view
        if view is None or query.get("after") == b"%d" % number:
            return Response(HTTPStatus.NO_CONTENT)
        since_s = 0.0
        with suppress(ValueError):
            since_s = float(query.get("since", b"0"))
        moments = [*self._poller.observer.moments]
        return json_response(
            {
                "number": number,
                "allows_changes": self._secret is not None,
                "moments": rows_of(moments, since_s),
                **picture_of(view, moments, self._poller.event_log.events),
            }
        )

    async def _hot_keys(self, by: str) -> Response:
        """Returns the hottest keys by a measure. All pages share one response per poll."""
        observer, number = self._poller.observer, self._poller.number
        if by not in get_args(HotBy):
            return refusal(HTTPStatus.BAD_REQUEST, "by must be reads, writes or bytes")
        if observer.view is not None and by == observer.hot_by:
            return _hot_response(observer.view.hot_keys, observer.view.hot_keys_problem)
        if by not in self._hot or self._hot[by][0] != number:
            ask = self._client.hot_keys
            try:
                keys = await ask(cast("HotBy", by), limit=observer.hot_limit, timeout_s=_HOT_S)
                self._hot[by] = number, _hot_response(keys, None)
            except KVStoreError as problem:
                self._hot[by] = number, _hot_response((), str(problem))
        return self._hot[by][1]

    async def _explain(self, query: Mapping[str, bytes]) -> Response:
        try:
            return json_response(await explain(self._client, query.get("key", b"")))
        except KVStoreError as problem:
            return refusal(HTTPStatus.UNPROCESSABLE_ENTITY, str(problem))

    async def _change(self, request: HttpRequest) -> Response:
        try:
            asked = json.loads(request.body)
            name, node = str(asked["change"]), str(asked.get("node", ""))
        except (ValueError, KeyError, TypeError, AttributeError):
            return refusal(HTTPStatus.BAD_REQUEST, "malformed change request")
        try:
            return json_response({"done": await change(self._client, name, node)})
        except KVStoreError as problem:
            return refusal(HTTPStatus.UNPROCESSABLE_ENTITY, str(problem))


def _hot_response(keys: Sequence[HotKey], problem: str | None) -> Response:
    return json_response({"keys": hot_keys_in(keys), "problem": problem})


@asynccontextmanager
async def serving(
    client: AsyncClient, listen: str | None = None, secret: str | None = None
) -> AsyncIterator[str]:
    """Serves the page while the block runs, and yields its URL.

    Without `listen`, uses the first free port, starting at the port of DEFAULT_LISTEN. Raises
    ConfigurationError.
    """
    try:
        host, _, port = checked_address(listen or DEFAULT_LISTEN).rpartition(":")
    except ValueError as problem:
        raise ConfigurationError(f"--listen {problem}") from None
    poller = Poller(Observer(client))
    site = site_of(Dashboard(client, poller, name=host.strip("[]"), secret=secret).answer)
    server = await _bound(site, host.strip("[]"), int(port), 1 if listen else _PORTS_TRIED)
    async with asyncio.TaskGroup() as tasks:
        looking = tasks.create_task(poller.run())
        try:
            yield f"http://{host}:{server.sockets[0].getsockname()[1]}/"
        finally:
            looking.cancel()
            await close_server(server)  # does not wait for the idle connections of browsers


async def _bound(site: Site, host: str, port: int, tries: int) -> asyncio.Server:
    """Listens on the first free port among `attempts` consecutive ports."""
    for each in range(port, port + tries):
        try:
            return await site.listen(host, each)
        except OSError as problem:
            if problem.errno != errno.EADDRINUSE or each == port + tries - 1:
                reason = problem.strerror or problem
                raise ConfigurationError(f"--listen {host}:{each}: {reason}") from None
    raise AssertionError


def _page_files() -> dict[str, Response]:
    """Loads the page's static files, which are all small, by URL path."""
    found = {}
    for file in files("kvstore.dashboard").joinpath("page").iterdir():
        content_type = _TYPES.get(file.name.rpartition(".")[2])
        if content_type is not None:
            found[f"/{file.name}"] = Response(HTTPStatus.OK, file.read_bytes(), content_type)
    found["/"] = found["/index.html"]
    return found
