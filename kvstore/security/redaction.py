"""Keeps tokens out of messages and logs, where somebody has given one in the wrong place."""

from __future__ import annotations

import re


def redacted(text: str) -> str:
    """`text` without the secret part of any token in it, even one that is cut short."""
    return re.sub(r"(kvstore_[0-9a-f]{16}_)[A-Za-z0-9_-]+", r"\1...", text)
