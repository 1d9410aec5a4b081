"""Generates the tables in docs/reference/settings.md, and the Helm chart's list of the settings.

With --check, only verifies them.
"""

import re
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Final

from kvstore.cli.process.serve import SettingOption, setting_options
from kvstore.server.node.settings.memory import MemoryPlan, memory_plan
from kvstore.server.node.settings.settings import NodeSettings

_ROOT: Final = Path(__file__).resolve().parent.parent
TARGET: Final = _ROOT / "docs" / "reference" / "settings.md"
_CHART_LIST: Final = _ROOT / "deploy" / "helm" / "kvstore" / "settings.txt"
BEGIN: Final = "<!-- written by tools/generate_settings_page.py -->\n"
END: Final = "\n<!-- end -->\n"
_HEADING: Final = "\n## {}\n\n| flag | default | meaning |\n| --- | --- | --- |\n"
_TOPICS: Final = {
    "--node-id": "Identity and addresses",
    "--tls-cert": "Security",
    "--partitions": "The cluster",
    "--tick-ms": "Timing",
    "--memory-bytes": "Storage",
    "--history-s": "Watch history",
    "--pending-bytes-max": "Limits on work in progress",
    "--metrics-listen": "Log and monitoring",
}
"""The first flag of each table, and the table's heading."""
_LINKS: Final = {
    "--join": {"Join": "../operate/operating.md#grow"},
    "--zone": {"failure domain": "../operate/operating.md#zones-and-weights"},
    "--rejoin": {"lost data": "../operate/operating.md#replace-a-disk"},
    "--auto-join": {"as needed": "#how-a-node-joins"},
    "--auth": {
        "roles": "../operate/security.md#users-and-roles",
        "inherited": "../operate/security.md#turn-tls-off",
    },
    "--lease-reads": {"leader lease": "../use/guarantees.md#lease-reads"},
    "--replace-after": {"is replaced": "../operate/operating.md#replace-a-machine"},
    "--memory-bytes": {"caches and buffers": "#memory"},
    "--commit-log-lagging-segments": {"more may stay": "#placement"},
    "--rebuilds-max": {"damaged data": "../operate/operating.md#damaged-data"},
    "--metrics-listen": {"metrics": "../operate/monitoring.md#prometheus-and-grafana"},
    "--traces": {"traces": "../operate/monitoring.md#traces"},
}
"""For each flag, the phrases of its description that become links."""
_BUDGETS: Final = (256 << 20, 512 << 20, 1 << 30, 4 << 30)
_BUFFERS: Final[dict[str, Callable[[MemoryPlan], int]]] = {
    "block cache, with index and filter blocks": lambda plan: plan.block_cache_bytes,
    "memtables": lambda plan: plan.memtables_bytes,
    "cached record headers": lambda plan: plan.header_cache_bytes,
    "pending writes, unless `--pending-bytes-max` is given": lambda plan: plan.pending_bytes,
    "large requests in progress": lambda plan: plan.requests_bytes,
    "large responses that the client library has not read": lambda plan: plan.responses_bytes,
    "large responses that other gRPC callers have not read": lambda plan: plan.responses_bytes // 2,
    "large messages of `Watch` streams, until read": lambda plan: plan.responses_bytes // 2,
    "read-ahead of `Watch` streams, beyond 16 KiB each": lambda plan: plan.read_ahead_bytes,
    "recent changes, for waiting watches": lambda plan: plan.feeds_bytes,
    "unsent messages to all peers": lambda plan: plan.peers_bytes,
    "cached log entries, per partition": lambda plan: plan.log_cache_bytes,
    "log entries that wait for a slow disk or CPU": lambda plan: plan.logs_bytes,
}


def render() -> str:
    """Returns a table of settings for each topic, and the table of the memory budget."""
    parts = []
    for option in setting_options():
        if option.flag in _TOPICS:
            parts.append(_HEADING.format(_TOPICS[option.flag]))
        parts.append(_row(option))
    return "".join(parts) + _memory_table()


def _memory_table() -> str:
    plans = [memory_plan(NodeSettings.model_construct(memory_bytes=each)) for each in _BUDGETS]
    rows = [
        ["`--memory-bytes`", *map(_size, _BUDGETS)],
        ["---"] * (1 + len(plans)),
        *([name, *(_size(size(plan)) for plan in plans)] for name, size in _BUFFERS.items()),
    ]
    return "\n## Memory\n\n" + "".join(f"| {' | '.join(row)} |\n" for row in rows)


def _size(size_bytes: int) -> str:
    return f"{size_bytes >> 20:,} MiB" if size_bytes >> 20 else f"{size_bytes >> 10} KiB"


def _row(option: SettingOption) -> str:
    usage = option.flag if option.is_switch else f"{option.flag} {option.metavar}"
    meaning = re.sub(r"--tls required|--[a-z-]+|OTEL_…|~", r"`\g<0>`", option.description)
    for phrase, target in _LINKS.get(option.flag, {}).items():
        if phrase not in meaning:
            sys.exit(f"the description of {option.flag} lacks {phrase!r}: update _LINKS")
        meaning = meaning.replace(phrase, f"[{phrase}]({target})", 1)
    cells = (f"`{usage}`", "required" if option.is_required else option.default, meaning)
    return "| " + " | ".join(cell.replace("|", r"\|") for cell in cells) + " |\n"


def main() -> None:
    """Writes the tables, or with --check verifies that they are up to date."""
    page = TARGET.read_text()
    texts = {
        TARGET: page[: page.index(BEGIN)] + BEGIN + render() + page[page.index(END) :],
        _CHART_LIST: "".join(f"{name}\n" for name in NodeSettings.model_fields),
    }
    for path, text in texts.items():
        if "--check" not in sys.argv[1:]:
            path.write_text(text)
        elif path.read_text() != text:
            sys.exit(f"{path.name} is out of date: run `make docs` and commit the result")


if __name__ == "__main__":
    main()
