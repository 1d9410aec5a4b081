"""Starts worker processes, assigns each one script at a time, and kills workers on timeout.

Lua's instruction hook cannot stop a pattern match, and `pcall` catches its error, so only ending a
process bounds a script. The kernel counts the CPU time, so a busy machine stops no healthy script.
Each run gets a new Lua state, which costs about 0.3 ms, is prepared while the worker is idle, and
avoids patching Lua for read-only tables.
"""

import asyncio
import os
import signal
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from importlib.util import find_spec
from typing import Any, Final, Self
from weakref import WeakKeyDictionary

from kvstore import AsyncClient, ResourceExhausted
from kvstore.gateways.redis.core.replies import LimitExceeded, RedisError
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.scripting import limits, messages
from kvstore.installing import install_command

_REQUIRED_PACKAGES: Final = ("lupa", "msgpack")
_INHERITED_VARIABLES: Final = ("LD_LIBRARY_PATH", "PYTHONHOME")
"""The environment variables that Python may need to start. Others may contain tokens."""
_KILLABLE_AFTER_S: Final = 0.1


class ScriptKilled(RedisError):
    """The error for a script that SCRIPT KILL has stopped."""


def script_stopped_error(reason: str) -> RedisError:
    """Returns the error for a script that was not allowed to finish."""
    return LimitExceeded(f"ERR the script was stopped, and has no effect: {reason}")


class ScriptWorker:
    """The gateway's handle on a child process that runs Lua scripts, one at a time."""

    def __init__(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdin and process.stdout  # noqa: S101, PT018
        self.process = process
        self.since_s = 0.0
        """When the worker last started or finished a script."""
        self.is_in_script = False
        self._input, self._output = process.stdin, process.stdout
        self._kill_error: RedisError | None = None

    @classmethod
    async def start(cls, cpu_s_max: float) -> Self:
        """Starts a worker process that allows each script `cpu_s_max` of CPU time.

        Raises RedisError if the process cannot be started.
        """
        if not all(map(find_spec, _REQUIRED_PACKAGES)):
            raise RedisError(
                "ERR scripts need kvstore's extra `redis` on the gateway:"
                f" {install_command('lupa', 'msgpack')}"
            )
        environment = {
            name: os.environ[name] for name in _INHERITED_VARIABLES if name in os.environ
        }
        try:
            process = await asyncio.create_subprocess_exec(
                *(
                    sys.executable,
                    "-P",
                    "-m",
                    "kvstore.gateways.redis.scripting.worker",
                    str(cpu_s_max),
                ),
                stdin=asyncio.subprocess.PIPE,
                stdout=asyncio.subprocess.PIPE,
                env=environment | {"PYTHONPATH": os.pathsep.join(sys.path)},
                start_new_session=True,  # Ctrl-C is for the gateway, which lets scripts finish
            )
        except OSError as problem:
            raise LimitExceeded(f"TRYAGAIN cannot start a process for scripts: {problem}") from None
        return cls(process)

    @property
    def is_usable(self) -> bool:
        """Whether the process can run another script."""
        return self._kill_error is None and self.process.returncode is None

    def send(self, *fields: Any) -> None:
        """Sends a message. If the process has exited, the next `receive` raises the error."""
        self.is_in_script = True
        if not self._input.is_closing():
            self._input.write(messages.frame(*fields))

    async def receive(self) -> tuple[Any, ...]:
        """Returns the next message. Raises RedisError if the process has ended."""
        try:
            size = int.from_bytes(await self._output.readexactly(messages.HEADER_BYTES))
            message = messages.parse(await self._output.readexactly(size))
        except asyncio.IncompleteReadError:
            status = await self.process.wait()
            raise self._kill_error or script_stopped_error(_describe_exit_status(status)) from None
        self.is_in_script = message[0] in (
            messages.WorkerMessageKind.CALL,
            messages.WorkerMessageKind.LOG,
        )
        return message

    def kill(self, error: RedisError) -> None:
        """Kills the process. The running script's caller gets `error` as the reply."""
        if self.is_usable:
            self._kill_error = error
            with suppress(ProcessLookupError):
                self.process.kill()

    async def aclose(self) -> None:
        """Ends the process, and closes its pipes."""
        self.kill(script_stopped_error("the gateway is stopping"))
        self._input.close()
        await self._output.read()
        await self.process.wait()


def _describe_exit_status(status: int) -> str:
    if status == messages.OUT_OF_MEMORY_STATUS:
        return f"it needs more than {limits.LUA_BYTES_MAX >> 20} MiB of memory"
    if status == -signal.SIGPROF:
        return f"it has used its {limits.CPU_S_MAX:g} s of CPU time"
    return f"its process exited with status {status}"


class ScriptWorkerPool:
    """The processes that run a gateway's Lua scripts. They start on demand, and are reused."""

    def __init__(self) -> None:
        self._idle: list[ScriptWorker] = []
        self._busy: dict[ScriptWorker, UserStore] = {}
        self._slots = asyncio.Semaphore(limits.WORKERS_MAX)
        self._slots_of: WeakKeyDictionary[AsyncClient, asyncio.Semaphore] = WeakKeyDictionary()
        """The slots of each user, by client: a compiled UserStore allows no weak references."""

    @asynccontextmanager
    async def borrow_worker(self, user: UserStore) -> AsyncIterator[ScriptWorker]:
        """Lends a worker for one script. The worker is killed if the block exits mid-script."""
        loop = asyncio.get_running_loop()
        async with self._slot(user):
            worker = await self._take_or_start_worker()
            self._busy[worker], worker.since_s = user, loop.time()
            overrun = script_stopped_error(f"it has run for {limits.ELAPSED_S_MAX:g} s")
            timer = loop.call_later(limits.ELAPSED_S_MAX, worker.kill, overrun)
            try:
                yield worker
            finally:
                timer.cancel()
                del self._busy[worker]
                if worker.is_in_script:
                    await worker.aclose()
                else:
                    worker.since_s = loop.time()
                    self._idle.append(worker)

    def kill_slow(self, user: UserStore) -> bool:
        """Stops the user's scripts that have run for a while. Returns whether there were any."""
        before_s = asyncio.get_running_loop().time() - _KILLABLE_AFTER_S
        slow = [w for w, owner in self._busy.items() if owner is user and w.since_s <= before_s]
        for worker in slow:
            worker.kill(ScriptKilled("ERR Script killed by user with SCRIPT KILL..."))
        return bool(slow)

    async def close_idle(self, idle_s: float = 0) -> None:
        """Stops the workers that have been idle for `idle_s`."""
        before_s = asyncio.get_running_loop().time() - idle_s
        while self._idle and self._idle[0].since_s <= before_s:
            worker = self._idle.pop(0)
            try:
                await worker.aclose()
            except asyncio.CancelledError:
                self._idle.insert(0, worker)  # the call at shutdown waits for its exit
                raise

    @asynccontextmanager
    async def _slot(self, user: UserStore) -> AsyncIterator[None]:
        """Waits until the user may run another script, and holds that slot during the block.

        Each user has a limit, so that one user cannot occupy all workers.
        """
        own = self._slots_of.setdefault(user.client, asyncio.Semaphore(limits.WORKERS_PER_USER_MAX))
        try:
            async with asyncio.timeout(limits.WAIT_S_MAX) as waiting, own, self._slots:
                waiting.reschedule(None)
                yield
        except TimeoutError:
            if not waiting.expired():
                raise
            raise ResourceExhausted("all of this gateway's script workers are busy") from None

    async def _take_or_start_worker(self) -> ScriptWorker:
        while self._idle:
            worker = self._idle.pop()
            if worker.is_usable:
                return worker
            await worker.aclose()
        return await ScriptWorker.start(limits.CPU_S_MAX)
