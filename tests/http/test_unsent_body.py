"""The body of a slow download moves to a file only if there is room, and stays whole."""

import asyncio
import tempfile
from contextlib import closing
from pathlib import Path
from unittest.mock import AsyncMock

import pytest
from starlette.responses import Response
from structlog.testing import capture_logs

from kvstore.gateways.http import unsent_body
from kvstore.gateways.http.capacity import Capacity, Quota
from kvstore.gateways.http.exchange import Exchange
from kvstore.gateways.http.limits import LARGE_BODIES_BYTES_MAX
from kvstore.gateways.http.unsent_body import UnsentBody


@pytest.mark.parametrize(
    ("used", "folder", "is_moved"), [(0, ".", True), (91, ".", False), (0, "missing", False)]
)
async def test_a_body_stays_whole_and_gives_its_room_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, used: int, folder: str, is_moved: bool
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / folder))
    files = Quota(100, "files", 0)
    files.try_acquire(used)
    with closing(UnsentBody(Response(b"abcdef"))) as body:
        assert await body.move_to_file(files, 10) == is_moved
        assert (await body.read(4, 4), files.used) == (b"ef", used + 10 * is_moved)
    assert files.used == used


async def test_the_log_says_once_that_no_file_can_be_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    unsent_body._warn_once.cache_clear()
    with capture_logs() as logs, closing(UnsentBody(Response(b"abcdef"))) as body:
        for _ in range(2):
            await body.move_to_file(Quota(100, "files", 0), 10)
    [warning] = logs
    assert "set TMPDIR" in warning["event"]
    assert warning["reason"] == "No such file or directory"


async def test_a_download_that_never_stalls_makes_way_for_a_waiting_request(monkeypatch):
    monkeypatch.setattr("kvstore.gateways.http.exchange._MAKE_WAY_EVERY_S", 0.1)
    value, received, pause_s = bytes(range(256)) * 32_000, bytearray(), 0.02

    async def read_steadily(message):
        await asyncio.sleep(pause_s)
        received.extend(message.get("body", b""))

    capacity, scope = Capacity(60, 100), {"method": "GET", "raw_path": b"/", "headers": []}
    exchange = Exchange(scope, AsyncMock(), read_steadily, capacity)
    response = await exchange.within_memory(AsyncMock(return_value=Response(value)))
    download = asyncio.create_task(exchange.respond(response))
    await capacity.bodies(len(value)).acquire(LARGE_BODIES_BYTES_MAX)
    assert len(received) < len(value) / 2
    pause_s = 0
    await download
    assert received == value
    assert capacity.set_aside.used == 0
