"""Has the kernel kill the worker when a script has used up its CPU time.

That works even while C code runs, or after the gateway has died.
"""

import signal


def limit_cpu_time(seconds: float) -> None:
    """Allows this process `seconds` of CPU time from now on."""
    signal.setitimer(signal.ITIMER_PROF, seconds)


def extend_cpu_time(seconds: float) -> None:
    """Adds `seconds` to the CPU time that is left."""
    limit_cpu_time(signal.getitimer(signal.ITIMER_PROF)[0] + seconds)
