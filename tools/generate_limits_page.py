"""Generates docs/reference/limits.md from limits_page.txt, or verifies it with --check.

In that template, `${codec.limits.KEY_BYTES_MAX}` stands for a constant under `kvstore`, and a name
without a dot for an entry of `_DERIVED`. The number is converted to the unit that follows it.
"""

import pkgutil
import re
import sys
from pathlib import Path
from typing import Final

from kvstore.codec import limits
from kvstore.security import access, certificates
from kvstore.server.node.settings.memory import memory_plan
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.replica import old_results
from kvstore.server.replica.admission import AdmissionLimits
from kvstore.server.replica.reads import scan_views
from kvstore.server.replica.snapshot import partials
from kvstore.server.service import request_limits
from kvstore.server.service.kv.watch_quotas import UnreadMessages

TEMPLATE: Final = Path(__file__).with_name("limits_page.txt")
TARGET: Final = Path(__file__).resolve().parent.parent / "docs" / "reference" / "limits.md"
_PLACEHOLDER: Final = re.compile(r"\$\{([\w.]+)\}(?= ?(\w*))")
_SIZES: Final = {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30}
_SECONDS: Final = {"ms": 0.001, "s": 1, "minutes": 60, "hour": 3600, "hours": 3600, "days": 86_400}
_SETTINGS: Final = NodeSettings.model_construct()
_MEMORY: Final = memory_plan(_SETTINGS)
_DERIVED: Final[dict[str, float]] = {
    "value_bytes": limits.Limits().value_bytes_max,
    "request_bytes": limits.Limits().request_bytes_max,
    "section_bytes": limits.Limits().batch_bytes_max,
    "unanswered_bytes": _MEMORY.requests_bytes,
    "unanswered_sections": AdmissionLimits().requests_max,
    "unread_response_bytes": limits.MESSAGE_BYTES_MAX // 2,
    "unread_watch_bytes": UnreadMessages(_MEMORY.responses_bytes // 2)._stalled.bytes_max,
    "min_indexes": request_limits.ENTRIES_MAX["min_indexes"],
    "group_ids": request_limits.ENTRIES_MAX["group_ids"],
    "name_characters": max(size for size in range(999) if access._NAME.fullmatch("a" * size)),
    "idle_view_s": scan_views.IDLE_TICKS_MAX * _SETTINGS.tick_ms / 1000,
    "partial_copy_s": partials.KEPT_TICKS * _SETTINGS.tick_ms / 1000,
    "large_result_s": 2 * old_results.IDLE_S,
    "history_s": _SETTINGS.history_s,
    "replace_after_s": _SETTINGS.replace_after,
    "scrub_interval_s": _SETTINGS.scrub_interval_s,
    "certificate_s": certificates.DAYS_DEFAULT * 86_400,
    "ca_certificate_s": certificates._CA_DAYS * 86_400,
}


def fill_in(template: str) -> str:
    """Replaces each placeholder with its number."""
    return _PLACEHOLDER.sub(lambda found: _number(found[1], found[2]), template)


def _number(name: str, unit: str) -> str:
    value = pkgutil.resolve_name(f"kvstore.{name}") if "." in name else _DERIVED[name]
    if unit in _SIZES:
        value /= _SIZES[unit]
    elif unit in _SECONDS:
        is_in_ms = "MS" in name.rpartition(".")[2].split("_")
        value = round(value / (1000 if is_in_ms else 1) / _SECONDS[unit], 6)
    return f"{int(value) if value == int(value) else value:,}"


def main() -> None:
    """Writes the page, or with --check verifies that it is up to date."""
    text = fill_in(TEMPLATE.read_text())
    if "--check" not in sys.argv[1:]:
        TARGET.write_text(text)
    elif TARGET.read_text() != text:
        sys.exit("docs/reference/limits.md is out of date: run `make docs` and commit the result")


if __name__ == "__main__":
    main()
