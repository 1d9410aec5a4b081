"""Requests to the HTTP gateway, beside the JSON gateway of etcd's leader."""

import json
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from random import randrange
from typing import Final, NamedTuple

from benchmarks.etcd.cluster import EtcdCluster, json_fields
from benchmarks.support.local import gateway_pid, pids
from benchmarks.wide.timing import VALUE, Interface, Pair, Timing, time_call
from kvstore import Client, LocalCluster
from kvstore.local.gateways import HTTP

_TIMEOUT_S: Final = 120.0
_TRANSACTION_KEYS_MAX: Final = 100

Request = tuple[str, str, str | None]
"""A method, a target and a body."""


def _key(size: int) -> str:
    return f"w/{randrange(size)}"


def _etcd(name: str, **fields: str) -> Request:
    return "POST", f"/v3/kv/{name}", json.dumps(json_fields(**fields))


def _transaction_keys(size: int) -> list[str]:
    return [f"w/{number}" for number in range(min(size, _TRANSACTION_KEYS_MAX))]


def _our_transaction(size: int) -> Request:
    puts = [{"key": key, "value": VALUE} for key in _transaction_keys(size)]
    return "POST", "/v1/txn", json.dumps({"put": puts})


def _their_transaction(size: int) -> Request:
    puts = [{"requestPut": json_fields(key=key, value=VALUE)} for key in _transaction_keys(size)]
    return "POST", "/v3/kv/txn", json.dumps({"success": puts})


_REQUESTS: Final[dict[str, tuple[Callable[[int], Request], Callable[[int], Request]]]] = {
    "http-get": (
        lambda size: ("GET", f"/v1/kv/{_key(size)}", None),
        lambda size: _etcd("range", key=_key(size)),
    ),
    "http-put": (
        lambda size: ("PUT", f"/v1/kv/{_key(size)}", VALUE),
        lambda size: _etcd("put", key=_key(size), value=VALUE),
    ),
    "http-list": (
        lambda size: ("GET", f"/v1/kv?prefix=w/&limit={size}", None),
        lambda _size: _etcd("range", key="w/", range_end="w0"),
    ),
    "http-match": (
        lambda size: ("GET", f"/v1/kv?prefix=w/&match=w/*7&limit={size}", None),
        lambda _size: _etcd("range", key="w/", range_end="w0"),  # etcd has no patterns
    ),
    "http-txn": (_our_transaction, _their_transaction),
}
"""For each case, the functions that make kvstore's request and etcd's, given the number of keys."""


class _Stores(NamedTuple):
    size: int
    ours: str
    theirs: str
    nodes: list[int]
    gateway: int


@contextmanager
def _start(folder: Path, size: int) -> Iterator[_Stores]:
    values = {f"w/{number}": VALUE for number in range(size)}
    with LocalCluster() as cluster, EtcdCluster(folder, stop_timeout_s=0) as etcd:
        with Client(cluster.endpoints, timeout_s=_TIMEOUT_S) as client:
            client.put_many({key: value.encode() for key, value in values.items()})
        etcd.put_many(values)
        ours, theirs = cluster.start_http().removeprefix("http://"), etcd.addresses[etcd.leader()]
        yield _Stores(size, ours, theirs, pids(cluster), gateway_pid(cluster, HTTP))


def _time_requests(address: str, request: Callable[[], Request], *serving: list[int]) -> Timing:
    """Times requests on one open connection. `serving` are the nodes and the gateways."""
    connection = HTTPConnection(address, timeout=_TIMEOUT_S)

    def send() -> None:
        connection.request(*request())
        response = connection.getresponse()
        body = response.read()
        if response.status >= 300:
            raise SystemExit(f"{address} has replied {response.status}: {body[:200]!r}")

    try:
        connection.connect()
        return time_call(send, *serving)
    finally:
        connection.close()


def _pair(name: str, stores: _Stores) -> Pair:
    ours, theirs = (partial(request, stores.size) for request in _REQUESTS[name])
    return Pair(
        partial(_time_requests, stores.ours, ours, stores.nodes, [stores.gateway]),
        partial(_time_requests, stores.theirs, theirs),
        "etcd",
    )


INTERFACE: Final = Interface(
    ("etcd",),
    {"small": 10, "large": 1000},
    _start,
    {name: partial(_pair, name) for name in _REQUESTS},
)
