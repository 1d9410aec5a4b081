"""Tells the exceptions of signal handlers from those of the code that a signal interrupts.

Python runs a signal handler between any two steps of the main thread. A job's time limit then
raises TimeoutError, for example, which looks just like the timeout of one of the client's sockets.
"""

from traceback import walk_tb
from types import FrameType


def is_interrupt(problem: BaseException) -> bool:
    """Returns whether `problem` comes from outside the running code, and must reach the caller."""
    if not isinstance(problem, Exception):
        return True
    return any(_is_signal_handler(frame) for frame, _line in walk_tb(problem.__traceback__))


def _is_signal_handler(frame: FrameType) -> bool:
    """Recognizes a handler by its argument: the interrupted frame, which is also its caller.

    `signal.getsignal` would not do, because a handler may have been replaced since it raised.
    """
    interrupted = frame.f_back
    if interrupted is None or frame.f_globals.get("__name__", "").startswith("kvstore."):
        return False  # and reading the variables of a running frame would keep them alive
    return any(
        value is interrupted or (type(value) is tuple and any(e is interrupted for e in value[-2:]))
        for value in frame.f_locals.values()
    )
