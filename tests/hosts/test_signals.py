"""Real signals at random moments: each exception of a handler reaches the caller of Client."""

import subprocess
import sys

import pytest

from kvstore import LocalCluster

pytestmark = pytest.mark.process

INTERRUPTS = 5000
PROGRAM = """
import random, signal, sys
from kvstore import Client, Codec

endpoints, kind, interrupts = sys.argv[1], getattr(__builtins__, sys.argv[2]), int(sys.argv[3])
has_fired = False

def interrupt(*_):
    global has_fired
    has_fired = True
    raise kind("from the handler")

kv = Client(endpoints, timeout_s=60)
json = kv.with_codec(Codec.JSON)
calls = [
    *[lambda: kv.get("signals/a")] * 4,
    lambda: kv.put("signals/a", "1", ttl=10**9),
    lambda: json.get("signals/a"),
    lambda: kv.get_many(["signals/a", "signals/b"]),
    lambda: kv.run(lambda txn: txn.put("signals/b", txn.get("signals/a"))),
]
kv.put("signals/a", "1")
signal.signal(signal.SIGALRM, interrupt)
lost = 0
for _ in range(interrupts):
    has_fired, call = False, random.choice(calls)
    try:
        signal.setitimer(signal.ITIMER_REAL, random.uniform(0.00001, 0.002))
        while not has_fired:
            call()
        lost += 1
    except kind as problem:
        assert problem.args == ("from the handler",)
kv.put("signals/a", "2")
print(lost, kv.get("signals/a"))
"""


@pytest.mark.parametrize("kind", ["KeyboardInterrupt", "TimeoutError"])
def test_every_interrupt_reaches_the_caller_and_the_client_stays_usable(
    cluster: LocalCluster, kind: str
) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, cluster.endpoints, kind, str(INTERRUPTS)],
        capture_output=True,
        text=True,
        timeout=240,
        check=False,
    )
    assert (done.stdout, done.returncode) == ("0 b'2'\n", 0), done.stderr[-3000:]
