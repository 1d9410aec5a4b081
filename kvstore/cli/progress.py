"""Shows the progress of long commands on standard error."""

from __future__ import annotations

import os
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from typing import Final

from kvstore.cli.printing import say

Advance = Callable[[int, int], None]
"""Called with the current position, in the units of the total, and the number of items done."""

_BAR_AFTER_S: Final = 1.0
_BAR_EVERY_S: Final = 0.1
_LINE_AFTER_S: Final = 5.0
_LINE_EVERY_S_MAX: Final = 60.0


@contextmanager
def progress(total: int | None, *, lines: str, unit: str = "records") -> Iterator[Advance]:
    """Shows a progress bar on a terminal, and occasional lines elsewhere. Quick work shows nothing.

    Yields a callback that takes the position out of `total` (None if unknown), and the number of
    items done. `label` names the activity, such as "importing", and `unit` names the items.
    """
    if not sys.stderr.isatty() or os.environ.get("TERM") == "dumb":

        def line(position: int, count: int) -> None:
            share = f", {position / total:.0%}" if total and position else ""
            say(f"{lines}: {count} {unit}{share}")

        yield _now_and_then(line, _LINE_AFTER_S, _LINE_EVERY_S_MAX)
        return
    with ExitStack() as shown:
        bar: Advance | None = None

        def draw(position: int, count: int) -> None:
            nonlocal bar
            bar = bar or shown.enter_context(_bar(total, lines, unit))
            bar(position, count)

        yield _now_and_then(draw, _BAR_AFTER_S, _BAR_EVERY_S)


@contextmanager
def waiting() -> Iterator[Callable[[str], None]]:
    """Yields a function that shows a status line on a terminal. The line is erased afterwards."""
    shown = ""

    def show(text: str) -> None:
        nonlocal shown
        if text != shown and sys.stderr.isatty():
            sys.stderr.write(f"\r\x1b[2K{text}")
            sys.stderr.flush()
            shown = text

    try:
        yield show
    finally:
        show("")


@contextmanager
def telling() -> Iterator[Callable[[str], None]]:
    """Yields a function that shows a status line on a terminal, or occasional lines elsewhere."""
    latest = ""
    tell = _now_and_then(lambda _position, _count: say(latest), _LINE_AFTER_S, _LINE_EVERY_S_MAX)

    def note(text: str) -> None:
        nonlocal latest
        latest = text
        tell(0, 0)

    with waiting() as show:
        yield show if sys.stderr.isatty() else note


def printing_progress(lines: str) -> AbstractContextManager[Advance]:
    """Shows progress like `progress`, but only if standard output is redirected to a file.

    Otherwise the command's results are visible, and would be mixed with the progress.
    """
    with suppress(OSError):
        if stat.S_ISREG(os.fstat(sys.stdout.fileno()).st_mode):
            return progress(None, lines=lines)
    return nullcontext(lambda _position, _count: None)


@contextmanager
def _bar(total: int | None, what: str, unit: str) -> Iterator[Advance]:
    from rich.console import Console  # noqa: PLC0415 - only bars need it
    from rich.progress import BarColumn, Progress, TextColumn, TimeElapsedColumn  # noqa: PLC0415

    columns = (
        TextColumn("{task.description}"),
        BarColumn(),
        TextColumn("{task.fields[count]:,} " + unit),
        TimeElapsedColumn(),
    )
    # Redraw only on updates: a refresh thread would take time from what a benchmark measures.
    console = Console(stderr=True)
    with Progress(*columns, console=console, transient=True, auto_refresh=False) as shown:
        task = shown.add_task(what, total=total, count=0)
        yield lambda position, count: shown.update(
            task, completed=position, count=count, refresh=True
        )


def _now_and_then(advance: Advance, after_s: float, interval_s_max: float) -> Advance:
    """Throttles `advance`: it first runs after `after_s`, then at intervals that double up to
    `interval_s_max`.
    """
    begun_s = time.monotonic()
    next_s = begun_s + after_s

    def maybe(position: int, count: int) -> None:
        nonlocal next_s
        now_s = time.monotonic()
        if now_s > next_s:
            next_s = now_s + min(now_s - begun_s, interval_s_max)
            advance(position, count)

    return maybe
