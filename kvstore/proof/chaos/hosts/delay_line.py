"""A cable with a delay between two bridges. It runs in user space, as some kernels lack netem."""

import shutil
import subprocess
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from kvstore.errors import Unavailable
from kvstore.proof.chaos import commands

_START_TIMEOUT_S: Final = 30.0
_POLL_S: Final = 0.01


def why_delays_unavailable() -> str | None:
    """Returns why this machine cannot delay packets, or None if it can."""
    if shutil.which("vde_switch") is None or shutil.which("wirefilter") is None:
        return "delays need vde_switch and wirefilter: install vde-switch and vde-wirefilter"
    return None if Path("/dev/net/tun").exists() else "delays need /dev/net/tun, which is missing"


class DelayLine:
    """A new bridge, whose packets take `delay_s` to and from the bridge `uplink`.

    ```
    bridge -- tap -- vde_switch -- wirefilter -- tap -- uplink
    ```
    """

    def __init__(self, namespace: str, bridge: str, uplink: str, delay_s: float) -> None:
        self.bridge: Final = bridge
        self._namespace = namespace
        self._uplink = uplink
        self._delay_s = delay_s
        self._taps = (f"{bridge}-a", f"{bridge}-b")
        self._folder: Path | None = None
        self._processes: list[subprocess.Popen[bytes]] = []

    def open(self) -> None:
        """Builds the line, and waits until it carries packets. Raises Unavailable."""
        if (reason := why_delays_unavailable()) is not None:
            raise Unavailable(reason)
        near, far = self._taps
        commands.run_ip(
            self._namespace,
            f"link add {self.bridge} up type bridge",
            f"tuntap add {near} mode tap",
            f"tuntap add {far} mode tap",
            f"link set {near} master {self.bridge} up",
            f"link set {far} master {self._uplink} up",
        )
        self._folder = Path(tempfile.mkdtemp(prefix=f"{self._namespace}-"))
        hub = self._folder / "hub"
        self._start(
            ("vde_switch", "--hub", "--tap", near, "--sock", str(hub)), (hub / "ctl").exists
        )
        self._start(
            ("wirefilter", "-v", f"{hub}:tap://{far}", "-d", f"{self._delay_s * 1000:g}"),
            self._are_taps_forwarding,
        )

    def close(self) -> None:
        """Removes the line and its bridge. Packets on the line are lost."""
        self.stop()
        commands.run_ip(self._namespace, *(f"link delete {n}" for n in (*self._taps, self.bridge)))

    def stop(self) -> None:
        """Ends the line's processes, and removes their files."""
        while self._processes:
            process = self._processes.pop()
            process.kill()
            process.communicate()
        if self._folder is not None:
            shutil.rmtree(self._folder, ignore_errors=True)

    def _start(self, command: tuple[str, ...], is_ready: Callable[[], bool]) -> None:
        process = subprocess.Popen(  # noqa: S603 - no shell, and nothing of it comes from outside
            (*commands.namespace_exec_prefix(self._namespace), *command),
            stdin=subprocess.PIPE,  # Both programs exit at the end of their input.
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )
        self._processes.append(process)
        deadline_s = time.monotonic() + _START_TIMEOUT_S
        while not is_ready():
            if process.poll() is not None or time.monotonic() > deadline_s:
                raise Unavailable(f"`{' '.join(command)}` did not start")
            time.sleep(_POLL_S)

    def _are_taps_forwarding(self) -> bool:
        return all(
            "bridge_slave state forwarding"
            in commands.run(("ip", "-n", self._namespace, "-details", "link", "show", tap))
            for tap in self._taps
        )
