"""Certificates that expire while they are in use."""

import asyncio
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest

from kvstore.security import certificates
from tests.net.http2.support import path
from tests.service.local_server import LocalServer, link_of
from tests.support.certs import Certs


def issue_a_year_ago(certs: Certs, left_s: float, **names: list[str]) -> float:
    """Issues certificates of the default lifetime, and returns the time at which they expire."""
    days = certificates.DAYS_DEFAULT
    then = datetime.now(UTC) - timedelta(days=days, seconds=-left_s)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(certificates, "datetime", SimpleNamespace(now=lambda _zone: then))
        certs.make(days=days, **names)
    return time.time() + left_s + 1


@pytest.mark.parametrize("names", [{"nodes": ["n1"]}, {"users": ["ada"]}], ids=["node", "user"])
async def test_open_connections_outlast_a_certificate_and_new_ones_need_its_renewal(
    tmp_path: Path, names: dict[str, list[str]]
) -> None:
    certs = Certs(tmp_path)
    async with LocalServer(tls=certs.of("n1")) as server:
        busy, idle, late = (server.dialer(certs.of("ada")) for _ in range(3))
        for left_s in (1.5, 6, 24):  # a busy machine may need longer to connect
            expiry_s = issue_a_year_ago(certs, left_s, **names)
            if await busy.connected(20) and await idle.connected(20):
                break
        busy_link, idle_link = await link_of(busy), await link_of(idle)
        while time.time() < expiry_s:
            assert await busy_link.unary(path("Echo"), b"1", 60, bytes) == b"1"
            await asyncio.sleep(0.05)
        for link in (busy_link, idle_link):
            assert await link.unary(path("Echo"), b"2", 60, bytes) == b"2"
        assert not await late.connected(20)
        assert "has expired" in late.problem
        certs.make(**names)
        while not await late.connected(20):
            await asyncio.sleep(0.05)
        for dialer in (busy, idle, late):
            await dialer.close()
