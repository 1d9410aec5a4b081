"""The processes that `kvstore lock` runs on Windows, where a job object contains them."""

import asyncio
import ctypes
import shutil
import signal
from collections.abc import Mapping, Sequence
from subprocess import Popen
from typing import Any, Final, Self

_WIN32: Final[Any] = ctypes  # its functions for Windows have no types on other systems
_CREATE_SUSPENDED: Final = 0x4
_KILL_ON_JOB_CLOSE: Final = 0x2000
_BASIC_ACCOUNTING, _EXTENDED_LIMITS = 1, 9
_STATUS_CONTROL_C_EXIT: Final = 0xC000013A
_POLL_S: Final = 0.05
_KILL_AFTER_CTRL_C_S: Final = 5.0


class Job:
    """A running command with its descendants, which Windows kills if this process dies."""

    def __init__(self, command: Sequence[str], environment: Mapping[str, str]) -> None:
        self._was_interrupted = False
        self._kernel = _WIN32.WinDLL("kernel32", use_last_error=True)
        self._job = ctypes.c_void_p(self._call("CreateJobObjectW", None, None))
        # JOBOBJECT_EXTENDED_LIMIT_INFORMATION, whose fifth DWORD is LimitFlags.
        limits = (ctypes.c_uint32 * (36 if ctypes.sizeof(self._job) == 8 else 28))()
        limits[4] = _KILL_ON_JOB_CLOSE
        size = ctypes.sizeof(limits)
        self._call("SetInformationJobObject", self._job, _EXTENDED_LIMITS, limits, size)
        # Unlike a shell, CreateProcess does not find npm.cmd under the name npm.
        words = [shutil.which(command[0]) or command[0], *command[1:]]
        # The command is suspended until it is in the job, so that no descendant escapes.
        self._child = Popen(  # noqa: S603 - the user's command
            words, env=environment, close_fds=False, creationflags=_CREATE_SUSPENDED
        )
        process = ctypes.c_void_p(self._child._handle)  # type: ignore[attr-defined]
        try:
            self._call("AssignProcessToJobObject", self._job, process)
        except OSError:
            self._child.kill()
            raise
        _WIN32.windll.ntdll.NtResumeProcess(process)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        """Kills the processes that are left."""
        self.send(signal.SIGTERM)
        self._child.wait()

    def pass_signals_on(self) -> None:
        """Leaves Ctrl-C and Ctrl-Break to the job, which gets them from the console."""
        for name in ("SIGINT", "SIGBREAK"):
            signal.signal(signal.Signals[name], self._on_interrupt)

    def _on_interrupt(self, *_signal: object) -> None:
        self._was_interrupted = True

    def send(self, number: int) -> None:
        """Kills all processes of the job, because Windows cannot send them the signal `number`."""
        self._call("TerminateJobObject", self._job, 128 + number)

    async def wait(self) -> int:
        """Waits for all processes, and returns the command's exit code. After Ctrl-C, the
        command's descendants get only a few more seconds."""
        code = await asyncio.to_thread(self._child.wait)
        left_s = _KILL_AFTER_CTRL_C_S
        while left_s > 0 and self._has_processes():
            await asyncio.sleep(_POLL_S)
            left_s -= _POLL_S if self._was_interrupted else 0
        # sys.exit takes only signed codes.
        return 128 + signal.SIGINT if code == _STATUS_CONTROL_C_EXIT else ctypes.c_int32(code).value

    def _has_processes(self) -> bool:
        # JOBOBJECT_BASIC_ACCOUNTING_INFORMATION, whose eleventh DWORD is ActiveProcesses.
        counts = (ctypes.c_uint32 * 12)()
        size = ctypes.sizeof(counts)
        self._call("QueryInformationJobObject", self._job, _BASIC_ACCOUNTING, counts, size, None)
        return bool(counts[10])

    def _call(self, name: str, *arguments: object) -> int:
        """Calls a function of kernel32 that returns 0 if it fails. Raises OSError."""
        if result := getattr(self._kernel, name)(*arguments):
            return int(result)
        raise _WIN32.WinError(_WIN32.get_last_error())
