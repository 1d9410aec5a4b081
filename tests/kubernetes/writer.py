"""Writes numbered keys, in turn by each route, until it is stopped. It also runs alone in a pod.

The routes are a client that lives throughout, a new client, which must find the cluster first, and
the gateways. All have the default timeout. Outcomes are `acknowledged KEY` and `failed KEY: WHY`.
"""

import json
import logging
import socket
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from http.client import HTTPConnection, HTTPException
from itertools import count
from typing import NamedTuple

from kvstore import Client, Tls
from kvstore.errors import KVStoreError


class Plan(NamedTuple):
    name: str = "run"
    """Sets the keys apart from those of other writers."""
    gateways: Sequence[str] = ()
    is_encrypted: bool = False
    token: str = ""
    awaits_installation: bool = False
    """Whether a pod ignores the failures before its first acknowledged write."""


def write_through_redis(host: str, token: str, key: str) -> None:
    commands = [f"AUTH {token}"] * bool(token) + [f"SET {key.removeprefix('redis/0/')} value"]
    with (
        socket.create_connection((host, 6379), 30) as connection,
        connection.makefile("rw") as pipe,
    ):
        for command in commands:
            print(command, end="\r\n", file=pipe, flush=True)
            if not (reply := pipe.readline()).startswith("+OK"):
                raise OSError(reply)


def write_through_http(host: str, token: str, key: str) -> None:
    headers = {"Host": "kvstore-http"} | ({"Authorization": f"Bearer {token}"} if token else {})
    with closing(HTTPConnection(host, 7080, timeout=30)) as connection:
        connection.request("PUT", f"/v1/kv/{key}", "value", headers)
        if (response := connection.getresponse()).status >= 300:
            raise OSError(response.status, response.read())


def write_keys(plan: Plan, endpoints: str, ca: str, host_of: Callable[[str], str]) -> Iterator[str]:
    """Yields the outcome of each write. `host_of` finds a gateway of the kind redis or http."""

    def connect() -> Client:
        tls = Tls(ca) if plan.is_encrypted else None
        return Client(endpoints, tls=tls, token=plan.token or None)

    def write(route: str, key: str) -> None:
        if route == "lasting":
            lasting.put(key, "value")
        elif route == "new":
            with connect() as new:
                new.put(key, "value")
        else:
            gateways = {"redis": write_through_redis, "http": write_through_http}
            gateways[route](host_of(route), plan.token, key)

    with closing(connect()) as lasting:
        for number in count():
            for route in ("lasting", "new", *plan.gateways):
                key = f"{'redis/0/' * (route == 'redis')}test/{plan.name}/{route}{number}"
                try:
                    write(route, key)
                except (KVStoreError, OSError, HTTPException) as problem:
                    yield f"failed {key}: {problem!r}"
                else:
                    yield f"acknowledged {key}"
                time.sleep(0.05)


def main() -> None:
    """Takes a plan as JSON, and prints the outcomes."""
    logging.disable(
        logging.WARNING
    )  # a pod's log would mix the client's warnings with the outcomes
    plan = Plan(*json.loads(sys.argv[1]))
    has_begun = not plan.awaits_installation
    for outcome in write_keys(plan, "kvstore:7001", "/tls/ca.crt", "kvstore-{}".format):
        if has_begun := has_begun or outcome.startswith("acknowledged"):
            print(outcome, flush=True)


if __name__ == "__main__":
    main()
