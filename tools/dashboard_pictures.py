"""Takes the screenshots for docs/operate/monitoring.md: `python -m tools.dashboard_pictures`.

Needs Chromium, and pngquant to compress the files. Three nodes serve a small load for a minute, and
then one of them is killed. The screenshot with 64 nodes shows synthetic data.
"""

import asyncio
import random
import subprocess
import sys
import time
from pathlib import Path
from threading import Event, Thread
from typing import Final

from kvstore import AsyncClient, LocalCluster
from kvstore.errors import KVStoreError
from kvstore.local.ports import free_ports
from tests.dashboard.canned import CannedClient, served
from tests.dashboard.clusters import cluster_of
from tools.browser import Browser, Page, find_chromium

FOLDER: Final = Path(__file__).parents[1] / "docs" / "images"
_USERS: Final = 40
_LOAD_S: Final = 62
_WIDTH: Final = 1360


async def _generate_load(endpoints: str, ended: Event) -> None:
    """Reads and writes as a small shop would, some keys far more often than others."""
    async with AsyncClient(endpoints) as kv:

        async def shop(number: int) -> None:
            chance = random.Random(number)
            while not ended.is_set():
                article = int(chance.paretovariate(0.2) % 5000)
                try:
                    await kv.get(f"article/{article}/price")
                    if chance.random() < 0.3:
                        await kv.put(f"basket/{{{number}}}/items", str(article))
                    if chance.random() < 0.02:
                        await kv.count(prefix=f"basket/{{{number}}}/")
                except KVStoreError:
                    pass  # a node has just died
                await asyncio.sleep(0.05)

        await asyncio.gather(*map(shop, range(_USERS)))


def _wait_for_headline(page: Page, sentence: str) -> None:
    page.until(f"document.querySelector('h1').innerText.includes('{sentence}')", 30)


def _take_screenshot(page: Page, name: str, last: str) -> None:
    """Saves a screenshot of the page down to the bottom of the panel `last`."""
    page.resize(_WIDTH, 1000)
    end = page.run(f"document.querySelector('{last}').getBoundingClientRect().bottom + scrollY")
    page.resize(_WIDTH, round(end) + 16)
    page.run("scrollTo(0, 0)")
    time.sleep(0.5)  # the charts need to be redrawn
    file = FOLDER / f"dashboard-{name}.png"
    page.picture(file)
    smaller = ("pngquant", "--quality=80-100", "--force", "--output", file, file)
    subprocess.run(smaller, check=True)
    if page.complaints:
        raise SystemExit("\n".join(page.complaints))


def main() -> None:
    """Writes the screenshots."""
    chromium = find_chromium()
    if chromium is None:
        raise SystemExit("Chromium is not installed")
    FOLDER.mkdir(exist_ok=True)
    listen = [f"127.0.0.1:{port}" for port in free_ports("127.0.0.1", 2)]
    ended = Event()
    with Browser(chromium) as browser, LocalCluster(partitions=16) as cluster:
        users = Thread(target=lambda: asyncio.run(_generate_load(cluster.endpoints, ended)))
        users.start()
        try:
            with served(AsyncClient(cluster.endpoints), listen[0]) as address:
                page = browser.open(address, width=_WIDTH)
                page.prefer("light")
                time.sleep(_LOAD_S)
                _wait_for_headline(page, "All is well")
                page.run("document.getElementById('key').value = 'article/1/price'")
                page.run("document.getElementById('lookup').requestSubmit()")
                page.until("document.querySelector('#explained ul')")
                _take_screenshot(page, "well", ".lookup-panel")
                cluster.kill("n1")
                _wait_for_headline(page, "n1 is down; nothing was lost; 16 partitions are served")
                time.sleep(5)
                page.prefer("dark")
                _take_screenshot(page, "node-down", ".nodes-panel")
        finally:
            ended.set()
            users.join()
        with served(CannedClient(cluster_of(64, 1024, down="n7")), listen[1]) as address:
            page = browser.open(address, width=_WIDTH)
            page.prefer("light")
            _wait_for_headline(page, "n7 is down")
            time.sleep(20)
            _take_screenshot(page, "64-nodes", "#nodes tr:nth-child(5)")
    for file in sorted(FOLDER.glob("dashboard-*.png")):
        sys.stdout.write(f"{file.name}: {file.stat().st_size >> 10} KiB\n")


if __name__ == "__main__":
    main()
