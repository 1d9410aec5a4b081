"""Drives a headless Chromium over two pipes with the DevTools protocol, for tests and screenshots.

Needs Debian's chromium package, or the path of another Chromium in KVSTORE_CHROMIUM.
"""

import base64
import json
import os
import select
import shutil
import subprocess
import time
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, Final, Self

_NAMES: Final = ("chromium", "chromium-browser", "google-chrome")
_FLAGS: Final = (
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--no-proxy-server",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--hide-scrollbars",
)
_TIMEOUT_S: Final = 20.0


def find_chromium() -> str | None:
    """Returns the path of Chromium, or None if it is not installed."""
    return os.environ.get("KVSTORE_CHROMIUM") or next(filter(None, map(shutil.which, _NAMES)), None)


class Browser:
    """A context manager that runs one Chromium process."""

    def __init__(self, chromium: str) -> None:
        self._folder = TemporaryDirectory(prefix="kvstore-browser-", ignore_cleanup_errors=True)
        to_read, self._out = os.pipe()
        self._in, to_write = os.pipe()
        # As root, Chromium cannot use its sandbox, and starts only with this flag.
        flags = [*_FLAGS, *(["--no-sandbox"] if os.geteuid() == 0 else [])]
        command = f'exec "$0" "$@" 3<&{to_read} 4>&{to_write}'
        self._process = subprocess.Popen(
            ["bash", "-c", command, chromium, *flags, f"--user-data-dir={self._folder.name}"],
            pass_fds=(to_read, to_write),
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        )
        os.close(to_read)
        os.close(to_write)
        self._received = b""
        self._number = 0
        self._pages: dict[str, Page] = {}

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_problem: object) -> None:
        with suppress(OSError, TimeoutError):
            self.call("Browser.close")
        try:
            self._process.wait(5)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()
        os.close(self._out)
        os.close(self._in)
        self._folder.cleanup()

    def open(self, address: str, *, width: int = 1280, height: int = 900) -> Page:
        """Opens a page in a new tab, and waits until it has loaded."""
        target = self.call("Target.createTarget", url="about:blank")["targetId"]
        session = self.call("Target.attachToTarget", targetId=target, flatten=True)["sessionId"]
        page = self._pages[session] = Page(self, session)
        for domain in ("Page", "Runtime", "Network", "Log"):
            page.call(f"{domain}.enable")
        page.resize(width, height)
        page.call("Page.navigate", url=address)
        page.until("location.href !== 'about:blank' && document.readyState === 'complete'")
        return page

    def call(self, method: str, session: str | None = None, **parameters: object) -> Any:
        """Calls a DevTools method of the browser or of one page, and returns the result."""
        self._number += 1
        message = {"id": self._number, "method": method, "params": parameters}
        if session is not None:
            message["sessionId"] = session
        os.write(self._out, json.dumps(message).encode() + b"\0")
        deadline_s = time.monotonic() + _TIMEOUT_S
        while True:
            response = self._next(deadline_s)
            if response.get("id") == self._number:
                if "error" in response:
                    raise RuntimeError(f"{method}: {response['error']['message']}")
                return response["result"]

    def _next(self, deadline_s: float) -> dict[str, Any]:
        """Returns the next message, and passes events to their pages."""
        while b"\0" not in self._received:
            ready, _, _ = select.select(
                (self._in,), (), (), max(0.0, deadline_s - time.monotonic())
            )
            if not ready:
                raise TimeoutError("the browser does not respond")
            some = os.read(self._in, 1 << 20)
            if not some:
                raise OSError("the browser has exited")
            self._received += some
        first, _, self._received = self._received.partition(b"\0")
        message: dict[str, Any] = json.loads(first)
        page = self._pages.get(message.get("sessionId", ""))
        if page is not None and "method" in message:
            page.on_event(message["method"], message["params"])
        return message


class Page:
    """One browser tab, with the errors and requests that it has produced. `with` closes it."""

    def __init__(self, browser: Browser, session: str) -> None:
        self._browser = browser
        self._session = session
        self.complaints: list[str] = []
        """Script errors, and violations of the page's content security policy."""
        self.asked: set[str] = set()
        """All URLs that the page has requested."""

    def on_event(self, event: str, about: dict[str, Any]) -> None:
        """Records the script error, log entry or requested URL of a DevTools event."""
        match event:
            case "Runtime.exceptionThrown":
                self.complaints.append(json.dumps(about["exceptionDetails"])[:600])
            case "Log.entryAdded" if about["entry"]["source"] != "network":
                self.complaints.append(about["entry"]["text"])
            case "Network.requestWillBeSent":
                self.asked.add(about["request"]["url"])

    def call(self, method: str, **parameters: object) -> Any:
        """Calls a DevTools method of this page, and returns the result."""
        return self._browser.call(method, self._session, **parameters)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_problem: object) -> None:
        self.call("Page.close")

    def resize(self, width: int, height: int) -> None:
        """Resizes the viewport."""
        size = {"width": width, "height": height}
        self.call("Emulation.setDeviceMetricsOverride", **size, deviceScaleFactor=1, mobile=False)

    def prefer(self, scheme: str) -> None:
        """Emulates the system's color scheme: "light" or "dark"."""
        feature = {"name": "prefers-color-scheme", "value": scheme}
        self.call("Emulation.setEmulatedMedia", features=[feature])

    def run(self, script: str) -> Any:
        """Evaluates a JavaScript expression, and returns its value."""
        found = self.call(
            "Runtime.evaluate", expression=script, returnByValue=True, awaitPromise=True
        )
        if "exceptionDetails" in found:
            raise RuntimeError(f"{script}: {found['exceptionDetails']}")
        return found["result"].get("value")

    def until(self, condition: str, within_s: float = 15.0) -> None:
        """Waits until an expression is true; raises TimeoutError."""
        deadline_s = time.monotonic() + within_s
        while not self._holds(condition):
            if time.monotonic() > deadline_s:
                text = self.run("document.querySelector('main')?.innerText")
                raise TimeoutError(f"not within {within_s:g} s: {condition}; the page says: {text}")
            time.sleep(0.05)

    def _holds(self, condition: str) -> bool:
        try:
            return bool(self.run(f"!!({condition})"))
        except RuntimeError as problem:
            if str(problem).startswith("Runtime.evaluate"):  # the page is being replaced
                return False
            raise

    def text(self, selector: str) -> str:
        """Returns the visible text of an element."""
        return str(self.run(f"document.querySelector({json.dumps(selector)}).innerText"))

    def press(self, key: str, *, shift: bool = False) -> None:
        """Presses a key, such as Tab or ArrowRight."""
        codes = {"Tab": 9, "Enter": 13, "Escape": 27, "ArrowLeft": 37, "ArrowRight": 39}
        about: dict[str, object] = {"key": key, "code": key, "modifiers": 8 if shift else 0}
        about["windowsVirtualKeyCode"] = codes[key]
        text = {"text": "\r"} if key == "Enter" else {}
        self.call("Input.dispatchKeyEvent", type="keyDown", **about, **text)
        self.call("Input.dispatchKeyEvent", type="keyUp", **about)

    def point(self, x: float, y: float) -> None:
        """Moves the pointer."""
        self.call("Input.dispatchMouseEvent", type="mouseMoved", x=x, y=y)

    def picture(self, file: Path, *, whole: bool = False) -> None:
        """Saves a PNG screenshot of the viewport, or of the whole page."""
        shot = self.call("Page.captureScreenshot", format="png", captureBeyondViewport=whole)
        file.write_bytes(base64.b64decode(shot["data"]))
