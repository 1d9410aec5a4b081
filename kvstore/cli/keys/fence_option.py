"""The option --fence, with which a script under `kvstore lock` protects its writes."""

from __future__ import annotations

from typing import TYPE_CHECKING

from kvstore.cli.parser import Parser
from kvstore.errors import InvalidArgument

if TYPE_CHECKING:
    from kvstore import Fence


def add_fence_option(parser: Parser) -> None:
    """Adds --fence, whose value is a Fence or None."""
    parser.option("--fence F", 'Only while a lock is held: give "$KVSTORE_LOCK_FENCE".', _fence)


def _fence(text: str) -> Fence:
    from kvstore import Fence  # noqa: PLC0415 - not for --help

    try:
        return Fence.from_text(text)
    except InvalidArgument:
        raise ValueError("the value of KVSTORE_LOCK_FENCE, which kvstore lock sets") from None
