"""Checks the boundaries inside the client that import rules cannot see.

    python -m tools.check_boundaries

Features get a dispatcher, but may use only the members in FEATURE_INTERFACE. The source calls every
dispatcher `dispatcher` or `_dispatcher`, so the check goes by that name.
"""

import ast
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
FEATURE_INTERFACE: Final = frozenset(
    {
        *("read", "query", "write", "write_in_background", "renew"),
        *("wait_in_doubt", "wait_in_doubt_as", "wait_for_sent_writes"),
        *("write_progress_s", "stops_at_full_disk"),
        *("partitions", "partition_of", "partitions_of"),
        *("cluster", "refresh", "adopt_map", "learn_leaders"),
        *("tickets", "check_page_backlog"),
        *("loop", "idle_timeout_s", "is_started", "is_busy", "closed", "check_open"),
    }
)
INSIDE: Final = (
    "kvstore/client/dispatch/",
    "kvstore/client/transport/",
    # These send operations themselves, or move them between the dispatcher's queues.
    "kvstore/client/sync/blocking_calls.py",
    "kvstore/client/sync/blocking_reads.py",
    "kvstore/client/sync/direct.py",
    "kvstore/client/txn/commit/piggyback.py",
)


def violations(source: str) -> Iterator[tuple[int, str]]:
    """Yields the line and the text of each expression in `source` that passes the interface."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Attribute):
            owner = getattr(node.value, "id", None) or getattr(node.value, "attr", "")
            is_internal = {
                "dispatcher": node.attr not in FEATURE_INTERFACE,
                "cluster": node.attr.startswith("_"),
                "connections": node.attr == "health",
            }
            if is_internal.get(owner.lstrip("_")):
                yield node.lineno, ast.unparse(node)


def main() -> int:
    """Prints the violations, and returns the exit code."""
    found = []
    for path in sorted((ROOT / "kvstore").rglob("*.py")):
        name, source = path.relative_to(ROOT).as_posix(), path.read_text()
        if "dispatcher" in source and not name.startswith(INSIDE):
            found += [f"{name}:{line}: {text}" for line, text in violations(source)]
    for each in found:
        print(f"{each} is internal to the dispatcher; use or extend `ClusterView` instead")
    return 1 if found else 0


if __name__ == "__main__":
    sys.exit(main())
