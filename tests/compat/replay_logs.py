"""Applies logs with whichever release is installed, and prints digests of results and state.

`logs.json.xz` in the folder of a release is what this program printed with it, for logs that
tests/storage/apply/test_model.py drew, and since 0.8.0 for that of large_log.py. Since 0.16.0,
some logs end with DROP_EXTRAS and retries. It reads the logs as JSON: lists of commands in hex.

In 0.10.0 and earlier, `apply_batch` was called `apply_round`.
"""

import json
import sys
from hashlib import sha256

from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.storage.apply.applier import apply_batch
from kvstore.server.storage.engine.keys import replica_end, replica_prefix
from kvstore.server.storage.state.partition_state import PartitionState


def digests(log):
    """Yields for each entry a digest of its result and of all stored bytes after it."""
    engine = MemoryEngine()
    state = PartitionState(engine, 1)
    for index, command in enumerate(log, 1):
        entry = Entry(index, 1, EntryKind.NORMAL, bytes.fromhex(command))
        [[result]] = apply_batch(engine, [(state, [entry])])
        page = engine.scan(replica_prefix(1, 0), replica_end(1, 0), limit=10**6, bytes_max=1 << 30)
        yield sha256(repr((result, page.keys, page.values)).encode()).hexdigest()[:8]


def recorded(log):
    """`log` with the digests up to the entry at which this release stops, if there is one."""
    found = []
    try:
        for digest in digests(log):
            found.append(digest)  # noqa: PERF402 - keeps those before the exception
    except Exception as problem:
        return {"log": log, "digests": found, "stops_with": type(problem).__name__}
    return {"log": log, "digests": found, "stops_with": None}


if __name__ == "__main__":
    json.dump([recorded(log) for log in json.load(sys.stdin)], sys.stdout)
