"""Ends a long-running command in an orderly way on SIGTERM, and when its terminal closes."""

import asyncio
import os
import signal
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from types import FrameType
from typing import Final

_EXIT_TERMINATED: Final = 128 + signal.SIGTERM
_HANGUP_S: Final = 1.0
"""A terminal may send SIGHUP this long before it closes."""


@contextmanager
def stop_on_sigterm() -> Iterator[None]:
    """Makes SIGTERM cancel the block, as Ctrl-C does; the code after the block then continues.

    Use it in a task. Repeated signals are ignored, because the `timeout` command may send two.
    SIGHUP is ignored unless the terminal has closed.
    """
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    if task is None:
        raise RuntimeError("stop_on_sigterm needs a task to cancel")
    terminated = asyncio.Event()

    def terminate() -> None:
        if not terminated.is_set():
            terminated.set()
            task.cancel()

    no_signals = suppress(RuntimeError, ValueError)  # on Windows, or outside the main thread
    with no_signals:
        loop.add_signal_handler(signal.SIGTERM, terminate)
        _handle_sighup(loop)
    try:
        yield
    except asyncio.CancelledError:
        if not terminated.is_set() or task.uncancel():
            raise
    finally:
        if not terminated.is_set():
            with no_signals:
                loop.remove_signal_handler(signal.SIGTERM)
                loop.remove_signal_handler(signal.SIGHUP)


def _handle_sighup(loop: asyncio.AbstractEventLoop) -> None:
    """Lets SIGHUP end the process only if the terminal has closed.

    Tools for certificates and logs also send SIGHUP, to mean "reload". That needs no action,
    because changed certificates are always read again.
    """
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:  # under nohup
        return
    had_terminal = _has_terminal()

    def check_terminal() -> None:
        if had_terminal and not _has_terminal():
            # After an orderly stop, `kvstore shell` would run the rest of its script.
            signal.signal(signal.SIGHUP, signal.SIG_DFL)
            signal.raise_signal(signal.SIGHUP)

    loop.add_signal_handler(signal.SIGHUP, loop.call_later, _HANGUP_S, check_terminal)


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


@contextmanager
def abort_on_sigterm() -> Iterator[None]:
    """Makes SIGTERM interrupt the block as Ctrl-C does, and then exit with code 143.

    This is for commands whose work is incomplete when they stop. Use it around an event loop, or
    in the loop's main task.
    """
    is_terminated, task = False, None
    with suppress(RuntimeError):  # no event loop runs
        task = asyncio.current_task()

    def interrupt(number: int, frame: FrameType | None) -> None:
        nonlocal is_terminated
        if is_terminated:
            return
        is_terminated = True
        if task is not None:
            task.get_loop().call_soon_threadsafe(task.cancel)
        else:
            on_ctrl_c = signal.getsignal(signal.SIGINT)  # an event loop has its own handler
            (on_ctrl_c if callable(on_ctrl_c) else signal.default_int_handler)(number, frame)

    with ExitStack() as stack:
        with suppress(ValueError):  # outside the main thread
            stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, interrupt))
        try:
            yield
        except KeyboardInterrupt, asyncio.CancelledError:
            if not is_terminated:
                raise
            raise SystemExit(_EXIT_TERMINATED) from None
