"""Runs in a pod, and writes numbered keys through the Service until it is stopped.

It prints `acknowledged N` or `failed N: REASON` for each write. Clients have the default timeout.
One client lives throughout; every tenth write uses a new one, which must find the cluster first.
"""

import os
import time
from itertools import count

from kvstore import Client, Tls
from kvstore.errors import KVStoreError


def connect() -> Client:
    ca = os.environ.get("KVSTORE_TLS_CA")
    token = os.environ.get("KVSTORE_TOKEN")
    return Client(os.environ["KVSTORE_ENDPOINTS"], tls=Tls(ca) if ca else None, token=token)


def write(client: Client, number: int) -> None:
    client.put(f"test/{number}", str(number))


def wait_for_installation() -> None:
    while True:
        try:
            with connect() as client:
                return write(client, 0)
        except KVStoreError:
            time.sleep(0.5)


def main() -> None:
    wait_for_installation()
    with connect() as lasting:
        for number in count(1):
            try:
                if number % 10:
                    write(lasting, number)
                else:
                    with connect() as new:
                        write(new, number)
            except KVStoreError as problem:
                print(f"failed {number}: {problem!r}", flush=True)
            else:
                print(f"acknowledged {number}", flush=True)
            time.sleep(0.1)


if __name__ == "__main__":
    main()
