"""Counts what a process holds, from the inside."""

import asyncio
import gc
import json
import os
import re
import socket
import sys
import threading
from array import array
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from pathlib import Path

_ITEM_BYTES = 32
_CONTAINERS = (dict, list, set, frozenset, tuple, deque, array, bytearray)
_CACHE = type(cache(len))


def address_of(pid: int) -> str:
    """Returns the abstract Unix socket at which a process answers."""
    return f"\0kvstore-census-{pid}"


def answer_in_background() -> None:
    """Starts a thread that sends the counts, as JSON, to everybody who connects."""
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(address_of(os.getpid()))
    listener.listen()

    def answer() -> None:
        while True:
            with listener.accept()[0] as connection:
                connection.sendall(json.dumps(count()).encode())

    threading.Thread(target=answer, name="census", daemon=True).start()


def count() -> Counter[str]:
    """Returns the objects by type, the lengths of containers, the rows of the engine, and more."""
    was_frozen = gc.get_freeze_count()
    _empty_bounded_caches()
    gc.unfreeze()
    gc.collect()
    objects = gc.get_objects()
    types = Counter(map(type, objects))
    counts = Counter[str]()
    for kind, number in types.items():
        counts[f"objects {kind.__module__}.{kind.__qualname__}"] += number
    ours = {kind for kind in types if _is_ours(kind.__module__) and not issubclass(kind, type)}
    counts.update(_lengths(each for each in objects if type(each) in ours))
    for name, value in _globals():
        if isinstance(value, _CONTAINERS):
            counts[f"length {name}"] = _length(value)
        elif isinstance(value, _CACHE):
            counts[f"length {name}"] = value.cache_info().currsize
    counts.update(_engine_rows(objects))
    del objects
    if was_frozen:
        gc.freeze()
    counts["memory blocks"] = sys.getallocatedblocks()
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    counts["memory bytes"] = pages * os.sysconf("SC_PAGE_SIZE")
    counts["descriptors"] = len(os.listdir("/proc/self/fd"))
    counts["threads"] = len(os.listdir("/proc/self/task"))
    return counts


def _lengths(instances: Iterator[object]) -> Counter[str]:
    """Returns the greatest length of each attribute. A sum would count the instances again."""
    lengths = Counter[str]()
    for each in instances:
        for name, value in _attributes(each):
            if isinstance(value, _CONTAINERS):
                thing = f"length {type(each).__qualname__}.{name}"
                lengths[thing] = max(lengths[thing], _length(value))
    return lengths


def _is_ours(module: object) -> bool:
    return isinstance(module, str) and module.startswith("kvstore.") and "generated" not in module


@cache
def _slots(kind: type) -> tuple[str, ...]:
    return tuple(name for base in kind.__mro__ for name in vars(base).get("__slots__", ()))


def _attributes(instance: object) -> Iterator[tuple[str, object]]:
    with suppress(AttributeError):
        yield from list(object.__getattribute__(instance, "__dict__").items())
    for name in _slots(type(instance)):
        with suppress(AttributeError):
            yield name, object.__getattribute__(instance, name)


def _length(container, depth: int = 2) -> int:
    """Returns the number of items, including those of nested containers; 0 if it has a limit."""
    if isinstance(container, deque) and container.maxlen is not None:
        return 0
    if isinstance(container, bytearray):
        return len(container) // _ITEM_BYTES
    if depth == 0 or isinstance(container, array):
        return len(container)
    items = list(container.values() if isinstance(container, dict) else container)
    nested = [each for each in items if isinstance(each, _CONTAINERS)]
    return len(items) + sum(_length(each, depth - 1) for each in nested)


def _globals() -> Iterator[tuple[str, object]]:
    """Yields the variables of our modules and their classes."""
    for module_name, module in list(sys.modules.items()):
        if _is_ours(module_name):
            classes = [each for each in list(vars(module).values()) if isinstance(each, type)]
            for owner in (module, *(each for each in classes if each.__module__ == module_name)):
                for name, value in list(vars(owner).items()):
                    if not name.startswith("__"):
                        yield f"{owner.__name__}.{name}", value


def _empty_bounded_caches() -> None:
    """An `lru_cache` with a limit cannot leak, but takes long to fill."""
    re.purge()
    for _name, value in _globals():
        if isinstance(value, _CACHE) and value.cache_info().maxsize is not None:
            value.cache_clear()


def _engine_rows(objects: list[object]) -> Counter[str]:
    """Counts the rows of each keyspace, on the node's event loop."""
    engines = [each for each in objects if type(each).__name__ == "RocksEngine"]
    if not engines:
        return Counter()
    from kvstore.server.storage.engine.keys import Keyspace, keyspace_prefix_of

    async def scan() -> Counter[str]:
        (engine,) = (each for each in engines if not each.is_closed)
        rows, start, more = Counter[str](), b"\0", True
        while more:
            page = engine.scan(start, None, limit=1 << 20, bytes_max=1 << 30, keys_only=True)
            for key in page.keys:
                space = Keyspace(keyspace_prefix_of(key)[-1]).name if key[0] == 2 else "NODE"
                rows[f"rows {space}"] += 1
                start = key + b"\0"
            more = page.more
        return rows

    loops = [each for each in objects if issubclass(type(each), asyncio.AbstractEventLoop)]
    (loop,) = (each for each in loops if each.is_running())
    return asyncio.run_coroutine_threadsafe(scan(), loop).result()
