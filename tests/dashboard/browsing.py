"""Starts `kvstore dashboard`, and uses its page in a browser."""

import json
import os
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager

from kvstore.local.ports import free_ports
from tools.browser import Page


@contextmanager
def dashboard(
    endpoints: str, *more: str, listen: str = "", prefix: Sequence[str] = ()
) -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Starts `kvstore dashboard`, and yields the process and the address that it prints.

    `prefix` precedes the command line.
    """
    listen = listen or f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}"
    command = ["dashboard", "--no-browser", "--allow-changes", "--listen", listen, *more]
    with subprocess.Popen(
        [*prefix, sys.executable, "-m", "kvstore", *command, "--endpoints", endpoints],
        env={name: value for name, value in os.environ.items() if "KVSTORE" not in name},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as running:
        assert running.stdout is not None
        try:
            yield running, running.stdout.readline().strip()
        finally:
            running.kill()


def wait_for_headline(page: Page, sentence: str, within_s: float = 15.0) -> None:
    """Waits until the page's headline contains `sentence`."""
    page.until(
        f"document.querySelector('h1')?.innerText.includes({json.dumps(sentence)})", within_s
    )


def wait_for_text(page: Page, selector: str, text: str) -> None:
    found = f"document.querySelector({json.dumps(selector)})?.innerText"
    page.until(f"{found}.includes({json.dumps(text)})", 30)


def look_up(page: Page, key: str) -> None:
    page.run(f"document.getElementById('key').value = {json.dumps(key)}")
    page.run("document.getElementById('key').dispatchEvent(new Event('input'))")
    page.run("document.getElementById('lookup').requestSubmit()")


def each_of(page: Page, selector: str, field: str = "innerText") -> list:
    """Returns a field of all elements that match `selector`."""
    found = f"[...document.querySelectorAll({json.dumps(selector)})]"
    return page.run(f"{found}.map((each) => each.{field})")


def node_states(page: Page) -> list[str]:
    """Returns the words in the column of states."""
    return [text.partition(" ")[2] for text in each_of(page, "#nodes td.state")]


def confirm_first_change(page: Page) -> None:
    """Presses the first button of the balance, which pauses or resumes it, and confirms."""
    page.until("document.querySelector('#balance-changes button')")
    page.run("document.querySelector('#balance-changes button').click()")
    page.run("document.getElementById('confirm-yes').click()")
