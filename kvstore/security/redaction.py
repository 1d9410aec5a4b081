"""Keeps tokens out of messages and logs, in case a user has passed one in the wrong place."""

import re


def redacted(text: str) -> str:
    """Returns `text` without the secret part of any token, even a truncated one."""
    return re.sub(r"(kvstore_[0-9a-f]{16}_)[A-Za-z0-9_-]+", r"\1...", text)
