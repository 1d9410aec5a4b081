"""A program for gevent or eventlet: `python green.py LIBRARY WHEN`.

WHEN says when the library patches the process: "first", "after import", "after use" or "never".
"""

import importlib
import logging
import os
import sys
from contextlib import suppress

name, when = sys.argv[1:]
library = importlib.import_module(name)


def patch_if(moment: str) -> None:
    if when == moment and name == "gevent":
        importlib.import_module("gevent.monkey").patch_all()
    elif when == moment:
        library.monkey_patch()


def result_of(greenlet):
    return greenlet.get() if name == "gevent" else greenlet.wait()


patch_if("first")
from kvstore import Client  # noqa: E402
from kvstore.net.native import unpatched  # noqa: E402

patch_if("after import")
import application  # noqa: E402

application.exercise()
patch_if("after use")
kv = application.kv.prefixed(f"hosts/{os.getpid()}/")
turns = []


def count(number: int) -> None:
    for _ in range(10):
        kv.increment("count")
        turns.append(number)


def wait_for_the_lock() -> int:
    with kv.lock("lock", timeout_s=60):
        return len(turns)


with kv.lock("lock"):
    waiter = library.spawn(wait_for_the_lock)
    for each in [library.spawn(count, number) for number in range(100)]:
        result_of(each)
assert result_of(waiter) == 1000 == kv.increment("count", 0)
assert len(set(turns[:500])) == 100, "the greenlets did not make progress together"
assert result_of(library.spawn(application.exercise_without_a_loop)) == "ok"


def read_beside_another_greenlet() -> None:
    for read in (lambda: list(kv.scan()), kv.count, lambda: kv.get_many(["count"])):
        has_run = []
        library.spawn(has_run.append, True)
        for _ in range(10):
            read()
        assert has_run, "a read has blocked the thread"


result_of(library.spawn(read_beside_another_greenlet))


def wait_in_vain() -> None:
    with library.Timeout(0.05, False):
        kv.wait_for("absent", timeout_s=60)


result_of(library.spawn(wait_in_vain))


def time_out_after_success(block) -> None:
    """The timeout is noticed only when the hub runs again, after the client has done its part."""
    library.spawn(unpatched("time", "sleep"), 0.3)
    with suppress(TimeoutError), library.Timeout(0.01, TimeoutError()), block:
        pass


result_of(library.spawn(time_out_after_success, kv.lock("late", ttl=600)))
result_of(library.spawn(time_out_after_success, kv.register("late/web", "here", ttl=600)))
for key in ("late", "late/web"):
    kv.wait_for(key, "gone")


class SlowHandler(logging.Handler):
    """Yields while it holds its lock, like a handler that sends records over the network."""

    def emit(self, record: logging.LogRecord) -> None:
        library.sleep(0.1)
        logged.append(record.name)


def log_busily() -> None:
    while "kvstore.client" not in logged:
        logging.getLogger("application").warning("busy")
        library.sleep(0.01)


if when != "never":
    logged = []
    logging.root.addHandler(SlowHandler())
    with Client.from_env(timeout_s=20) as other, library.Timeout(30):
        with kv.lock("lost"):
            other.delete(f"hosts/{os.getpid()}/lost")
            logger = library.spawn(log_busily)
        result_of(logger)


def open_files_after(clients: int) -> int:
    for _ in range(clients):
        with Client.from_env(timeout_s=20) as other:
            other.get("hosts/setting")
    return len(os.listdir("/dev/fd"))


assert open_files_after(1) + 5 > open_files_after(10), "closed clients leave files open"
sys.stdout.write("ok")
