"""Kills nodes while a customer places orders, and checks that no order and no task is lost."""

import argparse
import os
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import django
from django.core.cache import cache
from django.test import Client

from kvstore import LocalCluster

TIMEOUT_S = 120
"""How long to wait for one invoice."""


@contextmanager
def celery_worker() -> Iterator[None]:
    """Runs a worker with two processes."""
    command = [sys.executable, "-m", "celery", "--quiet", "--app=shop.tasks", "worker"]
    command += ["--concurrency=2", "--loglevel=error"]
    folder = Path(__file__).parent
    with subprocess.Popen(command, cwd=folder, stdout=sys.stderr) as worker:  # noqa: S603
        try:
            yield
        finally:
            worker.terminate()
            try:
                worker.wait(30)
            except subprocess.TimeoutExpired:
                worker.kill()


def place_orders(customer: Client, numbers: range) -> list[str]:
    """Returns the orders' tasks. Exits if the session has lost count."""
    tasks, slowest_s = [], 0.0
    for number in numbers:
        began_s = time.monotonic()
        answer = customer.post("/orders").json()
        slowest_s = max(slowest_s, time.monotonic() - began_s)
        if answer["order"] != number:
            sys.exit(f"the session has numbered order {number} as {answer['order']}")
        tasks.append(answer["task"])
    print(f"placed orders {numbers[0]} to {numbers[-1]}; the slowest took {slowest_s:.2f} s")
    return tasks


def wait_for_invoice(customer: Client, number: int, task: str) -> None:
    """Exits if the invoice is wrong or does not come."""
    deadline_s = time.monotonic() + TIMEOUT_S
    while not (invoice := customer.get(f"/orders/{task}").json()["invoice"]):
        if time.monotonic() > deadline_s:
            sys.exit(f"order {number} has no invoice")
        time.sleep(0.1)
    if not invoice.startswith(f"order {number}:"):
        sys.exit(f"order {number} has the invoice of {invoice}")


def shop(cluster: LocalCluster, orders: int, kills: int) -> None:
    """Places a share of the orders before the first kill, and one while each node is down."""
    customer = Client(headers={"host": "localhost"})
    ends = [orders * share // (kills + 1) + 1 for share in range(kills + 2)]
    tasks = place_orders(customer, range(ends[0], ends[1]))
    wait_for_invoice(customer, 1, tasks[0])
    for share, node in enumerate(cluster.node_ids[:kills], 1):
        cluster.up()
        cluster.kill(node)
        print(f"killed {node}")
        tasks += place_orders(customer, range(ends[share], ends[share + 1]))
    for number, task in enumerate(tasks, 1):
        wait_for_invoice(customer, number, task)
    print(f"{len(tasks)} orders, {cache.get('invoices')} invoices, none lost")


def main() -> None:
    """Starts a cluster, a gateway and a worker, and removes them at the end."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--orders", type=int, default=100)
    parser.add_argument("--kills", type=int, choices=(1, 2, 3), default=1)
    options = parser.parse_args()
    if options.orders <= options.kills:
        parser.error("--orders must exceed --kills")
    os.environ["KVSTORE_TIMEOUT"] = "60"  # the gateway's, for a busy machine
    os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings"
    with LocalCluster(nodes=3, partitions=4) as cluster:
        os.environ["REDIS_URL"] = cluster.start_redis()
        django.setup()
        with celery_worker():
            shop(cluster, options.orders, options.kills)


if __name__ == "__main__":
    main()
