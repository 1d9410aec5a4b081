"""The ASGI application: checks where a request comes from, logs it in, and routes it."""

import asyncio
import re
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection
from functools import partial
from typing import Final

from starlette.requests import ClientDisconnect
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from kvstore import InvalidArgument, PermissionDenied, ResourceExhausted
from kvstore.gateways.http.capacity import Capacity
from kvstore.gateways.http.etags import ANY
from kvstore.gateways.http.exchange import Exchange
from kvstore.gateways.http.keys import KEY_PATH, change_lock, delete_key, get_key, put_key
from kvstore.gateways.http.listing import list_keys
from kvstore.gateways.http.logins import Login, Logins
from kvstore.gateways.http.openapi import openapi_document
from kvstore.gateways.http.responses import Refusal, encode_json, problem_response
from kvstore.gateways.http.transaction import run_transaction
from kvstore.gateways.http.watch import WATCH_PATH, end_watch, watch_keys
from kvstore.security.origins import is_allowed_host, is_cross_site
from kvstore.system.histogram import Histogram

Handler = Callable[[Exchange, Login], Awaitable[Response]]

_HOST: Final = re.compile(r"(\[[\w:.%~-]+\]|[\w.~%!$&'()*+,;=-]*)(:\d*)?", re.ASCII)
"""The syntax of a Host header (RFC 9110, 7.2)."""
OVER_LIMIT: Final = "over_limit"
"""Marks the ASGI state of a connection beyond --connections-max."""
_ON_KEY: Final[dict[str, Handler]] = {
    "GET": get_key,
    "HEAD": get_key,
    "PUT": put_key,
    "DELETE": delete_key,
    "LOCK": change_lock,
    "UNLOCK": change_lock,
}
_METHODS_WITH_BODY: Final = ("PUT", "POST", "LOCK", "UNLOCK")
_RESUMING_RANGE: Final = re.compile(r"bytes= *0*[1-9]", re.IGNORECASE)
_ROUTES_HINT: Final = (
    "there is no such route: use /v1/kv/KEY, /v1/key?key=KEY, /v1/kv?prefix=PREFIX,"
    " /v1/watch?prefix=PREFIX or /v1/txn; /openapi.json describes them. Health probes and metrics"
    " are at --metrics-listen"
)


class Application:
    """Serves the routes. They match the raw path, because decoding it as text would alter keys."""

    def __init__(self, logins: Logins, capacity: Capacity, hosts: Collection[str]) -> None:
        """`hosts` are the gateway's DNS names, besides localhost."""
        self.logins = logins
        self.capacity = capacity
        self.stopping = asyncio.Event()
        """Setting this event ends all watches."""
        self.statuses = Counter[int]()
        self.durations = Histogram()
        self._hosts = hosts
        self._document = encode_json(openapi_document())
        self._routes: dict[bytes, dict[str, Handler]] = {
            KEY_PATH: _ON_KEY,
            b"/v1/key": _ON_KEY,
            b"/v1/kv": {"GET": list_keys, "HEAD": list_keys},
            b"/v1/txn": {"POST": run_transaction},
            WATCH_PATH: {"GET": partial(watch_keys, self.stopping)},
        }

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves one request."""
        exchange, began_s = Exchange(scope, receive, send, self.capacity), time.monotonic()
        try:
            response = await self._response(exchange, is_over_limit=OVER_LIMIT in scope["state"])
            if exchange.path == WATCH_PATH:
                await end_watch(exchange, response)
            else:
                await exchange.respond(response)
                self.durations.observe(time.monotonic() - began_s)
        except ClientDisconnect:
            pass
        finally:
            exchange.release()
            if exchange.status:
                self.statuses[exchange.status] += 1

    async def _response(self, exchange: Exchange, *, is_over_limit: bool) -> Response:
        try:
            self._check_origin(exchange)
            if is_over_limit:
                raise ResourceExhausted("the gateway is at its --connections-max: try again later")
            return await self._route(exchange)
        except ClientDisconnect:
            raise
        except Exception as problem:
            return problem_response(problem)

    def _check_origin(self, exchange: Exchange) -> None:
        host = exchange.headers.get("host")  # only HTTP/1.0 may lack it, and no browser does
        if host is not None and not _HOST.fullmatch(host):
            raise InvalidArgument(f"the Host header {host[:100]!r} is invalid: send HOST[:PORT]")
        if host is not None and not is_allowed_host(host, self._hosts):
            advice = "use its IP address, or start it with --allow-host and that name"
            raise Refusal(421, f"the gateway is not at {host[:100]!r}: {advice}")
        if is_cross_site(exchange.headers):
            raise PermissionDenied("requests from other web sites are refused")

    async def _route(self, exchange: Exchange) -> Response:
        if exchange.path == b"/openapi.json":
            _check_method(exchange, ("GET", "HEAD"))
            exchange.parameters()
            return Response(self._document, media_type="application/json")
        route = self._routes.get(KEY_PATH if exchange.path.startswith(KEY_PATH) else exchange.path)
        if route is None:
            raise Refusal(404, _ROUTES_HINT)
        _check_method(exchange, route)
        _check_nothing_is_ignored(exchange, is_on_key=route is _ON_KEY)
        _check_is_not_resumed_blindly(exchange)
        if exchange.declared_bytes != 0 and exchange.method not in _METHODS_WITH_BODY:
            await _check_body_is_empty(exchange)
        handler = partial(route[exchange.method], exchange)
        return await self.logins.run(exchange.headers.get("authorization"), handler)


def _check_method(exchange: Exchange, methods: Collection[str]) -> None:
    if exchange.method not in methods:
        allowed = ", ".join(methods)
        raise Refusal(405, f"this route takes {allowed}, not {exchange.method}", allow=allowed)


async def _check_body_is_empty(exchange: Exchange) -> None:
    try:
        await exchange.body(0, "the body")
    except Refusal:
        advice = "put parameters into the URL"
        raise InvalidArgument(f"{exchange.method} takes no body: {advice}") from None


def _check_is_not_resumed_blindly(exchange: Exchange) -> None:
    """Refuses a request for the rest of a response that may have changed.

    wget would skip the start of a whole response, and takes status 416 for success.
    """
    headers = exchange.headers
    names_a_version = "if-range" in headers or headers.get("if-match", ANY) != ANY
    is_resumed = exchange.method == "GET" and _RESUMING_RANGE.match(headers.get("range", ""))
    if is_resumed and not names_a_version:
        advice = "download it from its start, or send the value's ETag in If-Match or If-Range"
        raise Refusal(428, f"the response may have changed since its first part: {advice}")


def _check_nothing_is_ignored(exchange: Exchange, *, is_on_key: bool) -> None:
    """Refuses a header that would change the meaning of the request, if it were used."""
    for name, value in exchange.headers.items():
        if name in ("if-match", "if-none-match"):
            if not is_on_key:
                raise InvalidArgument(f'{name} is for one key; a transaction has the field "if"')
        elif name.startswith("if-"):
            # Caches send these two, and the whole value is always a correct response to them.
            is_for_caches = name in ("if-modified-since", "if-range")
            if not is_for_caches or exchange.method not in ("GET", "HEAD"):
                raise InvalidArgument(f"{name} is not supported: use If-Match or If-None-Match")
        elif name == "idempotency-key" and exchange.method not in ("GET", "HEAD"):
            raise InvalidArgument(f"{name} is not supported: use If-Match to write at most once")
        elif name == "content-type" and exchange.method in ("PUT", "POST"):
            if "multipart/form-data" in value.lower():
                advice = "send the plain body, as `curl -T FILE` or `curl --data-binary` does"
                raise InvalidArgument(f"a form upload is not supported: {advice}")
        elif name in ("content-range", "content-encoding", "transfer-encoding"):
            if value.lower() in ("identity", "chunked"):
                continue
            raise InvalidArgument(f"{name}: {value} is not supported: send the whole, plain body")
