"""Processes that debit one bounded counter never overdraw it, although its leaders are killed."""

import json
import subprocess
import sys
from contextlib import ExitStack

import pytest

from kvstore import Client
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(180)]

PROCESSES, DELIVERIES, ITEMS = 8, 2, 150
BUYER = """
import sys, time
from kvstore import Client, CounterOverflow

left = []
with Client(sys.argv[1], timeout_s=60) as kv:
    kv.increment("buyers")
    while True:
        try:  # any other error, such as a conflict, ends the process
            left.append(kv.increment("stock", -1, min=0))
        except CounterOverflow:
            if kv.exists("closed"):
                break
        time.sleep(0.05)
print(left)
"""


def test_eight_processes_buy_each_item_once_while_leaders_are_killed(cluster):
    with Client(cluster.endpoints, timeout_s=60) as kv, ExitStack() as running:
        command = sys.executable, "-c", BUYER, cluster.endpoints
        buyers = []
        for _ in range(PROCESSES):
            buyers.append(running.enter_context(subprocess.Popen(command, stdout=subprocess.PIPE)))
            running.callback(buyers[-1].kill)
        block_until(lambda: kv.get("buyers") == b"%d" % PROCESSES)
        for _ in range(DELIVERIES):
            receipts = []
            kv.increment("stock", ITEMS, max=ITEMS, receipts=receipts)
            block_until(lambda: int(kv.get("stock")) < ITEMS)
            cluster.kill(receipts[0].node)
            block_until(lambda: int(kv.get("stock")) <= 0)
            cluster.start(receipts[0].node)
        kv.put("closed", "")
        left = [each for buyer in buyers for each in json.loads(buyer.communicate()[0])]
        assert sorted(left) == sorted([*range(ITEMS)] * DELIVERIES)
        assert kv.get("stock") == b"0"
