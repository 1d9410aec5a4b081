"""Generates the settings tables in docs/operate/running-nodes.md, or verifies them with --check."""

from __future__ import annotations

import re
import sys
from pathlib import Path
from typing import Final

from kvstore.cli.process.serve import SettingOption, setting_options

TARGET: Final = Path(__file__).resolve().parent.parent / "docs" / "operate" / "running-nodes.md"
BEGIN: Final = "<!-- written by tools/generate_settings_page.py -->\n"
END: Final = "\n<!-- end -->\n"
_HEADING: Final = "\n**{}**\n\n| flag | default | meaning |\n| --- | --- | --- |\n"
_TOPICS: Final = {
    "--node-id": "Identity and addresses",
    "--tls-cert": "[Security](security.md)",
    "--partitions": "The cluster",
    "--tick-ms": "Timing",
    "--memory-bytes": "Memory and disk",
    "--history-s": "Watch history",
    "--pending-bytes-max": "Limits on work in progress",
    "--metrics-listen": "Log and monitoring",
}
"""The first flag of each table, and the table's heading."""
_LINKS: Final = {
    "--join": {"Join": "operating.md#grow"},
    "--zone": {"failure domain": "operating.md#zones-and-weights"},
    "--rejoin": {"lost data": "#a-node-that-lost-its-data"},
    "--auto-join": {"as needed": "#one-command-for-every-node"},
    "--auth": {"roles": "security.md#users-and-roles", "inherited": "security.md#a-forgotten-flag"},
    "--lease-reads": {"leader lease": "../use/guarantees.md#lease-reads"},
    "--replace-after": {"is replaced": "operating.md#replace"},
    "--memory-bytes": {"caches and buffers": "sizing.md#memory"},
    "--commit-log-lagging-segments": {"more may stay": "operating.md#copying-large-partitions"},
    "--rebuilds-max": {"damaged data": "#damaged-data"},
    "--metrics-listen": {"metrics": "metrics.md"},
    "--traces": {"traces": "traces.md"},
}
"""For each flag, the phrases of its description that become links."""


def render() -> str:
    """Returns a table of settings for each topic."""
    parts = []
    for option in setting_options():
        if option.flag in _TOPICS:
            parts.append(_HEADING.format(_TOPICS[option.flag]))
        parts.append(_row(option))
    return "".join(parts)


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
    text = page[: page.index(BEGIN)] + BEGIN + render() + page[page.index(END) :]
    if "--check" not in sys.argv[1:]:
        TARGET.write_text(text)
    elif page != text:
        sys.exit(f"{TARGET.name} is out of date: run `make docs` and commit the result")


if __name__ == "__main__":
    main()
