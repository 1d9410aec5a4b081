"""Shows the progress of long commands on standard error."""

import os
import stat
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext, suppress
from typing import Final

from kvstore.codec.text import counted
from kvstore.console.printing import print_message

ProgressCallback = Callable[[int, int], None]
"""Called with the current position, in the units of the total, and the number of items done."""

_BAR_AFTER_S: Final = 1.0
_BAR_EVERY_S: Final = 0.1
_LINE_AFTER_S: Final = 5.0
_LINE_EVERY_S_MAX: Final = 60.0


@contextmanager
def progress(total: int | None, *, label: str, unit: str = "records") -> Iterator[ProgressCallback]:
    """Shows a progress bar on a terminal, and occasional lines elsewhere. Quick work shows nothing.

    Yields a callback that takes the position out of `total` (None if unknown), and the number of
    items done. `label` names the activity, such as "importing", and `unit` names the items.
    """
    if not sys.stderr.isatty() or os.environ.get("TERM") == "dumb":

        def line(position: int, count: int) -> None:
            share = f", {position / total:.0%}" if total and position else ""
            print_message(f"{label}: {counted(count, unit)}{share}")

        yield _throttled(line, _LINE_AFTER_S, _LINE_EVERY_S_MAX)
        return
    with ExitStack() as stack:
        bar: ProgressCallback | None = None

        def draw(position: int, count: int) -> None:
            nonlocal bar
            bar = bar or stack.enter_context(_bar(total, label, unit))
            bar(position, count)

        yield _throttled(draw, _BAR_AFTER_S, _BAR_EVERY_S)


@contextmanager
def status_line() -> Iterator[Callable[[str], None]]:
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
def status_updates() -> Iterator[Callable[[str], None]]:
    """Yields a function that shows a status line on a terminal, or occasional lines elsewhere."""
    latest = ""
    print_throttled = _throttled(
        lambda _position, _count: print_message(latest), _LINE_AFTER_S, _LINE_EVERY_S_MAX
    )

    def update(text: str) -> None:
        nonlocal latest
        latest = text
        print_throttled(0, 0)

    with status_line() as show:
        yield show if sys.stderr.isatty() else update


def progress_if_redirected(label: str) -> AbstractContextManager[ProgressCallback]:
    """Shows progress like `progress`, but only if standard output is redirected to a file.

    Otherwise the command's results are visible, and would be mixed with the progress.
    """
    with suppress(OSError):
        if stat.S_ISREG(os.fstat(sys.stdout.fileno()).st_mode):
            return progress(None, label=label)
    return nullcontext(lambda _position, _count: None)


@contextmanager
def _bar(total: int | None, label: str, unit: str) -> Iterator[ProgressCallback]:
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
    with Progress(*columns, console=console, transient=True, auto_refresh=False) as display:
        task = display.add_task(label, total=total, count=0)
        yield lambda position, count: display.update(
            task, completed=position, count=count, refresh=True
        )


def _throttled(
    advance: ProgressCallback, after_s: float, interval_s_max: float
) -> ProgressCallback:
    """Throttles `advance`: it first runs after `after_s`, then at intervals that double up to
    `interval_s_max`.
    """
    begun_s = time.monotonic()
    next_s = begun_s + after_s

    def call_if_due(position: int, count: int) -> None:
        nonlocal next_s
        now_s = time.monotonic()
        if now_s > next_s:
            next_s = now_s + min(now_s - begun_s, interval_s_max)
            advance(position, count)

    return call_if_due
