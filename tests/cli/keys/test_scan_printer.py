"""What a scan prints, also to a reader that pauses."""

import asyncio
import os
import threading

import pytest

from kvstore.cli.keys.ranges import ScanPrinter
from kvstore.cli.options import Output

ROWS = 20_000


def printer() -> ScanPrinter:
    return ScanPrinter(Output.SIMPLE, lambda *_: None, keys_only=True, is_buffered=True)


async def test_a_full_pipe_does_not_block_the_event_loop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb") as reader, os.fdopen(writing, "w") as writer:
        monkeypatch.setattr("sys.stdout", writer)
        rows = printer()
        for number in range(ROWS):
            rows.add(b"%06d" % number, b"")
        draining = asyncio.create_task(rows.drain())
        await asyncio.wait((draining,), timeout=0.1)
        assert not draining.done()  # the pipe is full, yet the loop still runs
        found: list[bytes] = []
        reads = threading.Thread(target=lambda: found.extend(reader))
        reads.start()
        await draining
        rows.finish()
        writer.close()
        await asyncio.to_thread(reads.join)
    assert found == [b"%06d\n" % number for number in range(ROWS)]


async def test_all_rows_are_written_to_a_file(capsysbinary: pytest.CaptureFixture[bytes]) -> None:
    rows = printer()
    for _ in range(ROWS):
        rows.add(b"key", b"")
    await rows.drain()
    rows.finish()
    assert capsysbinary.readouterr().out == b"key\n" * ROWS


async def test_a_scan_with_table_output_can_be_cancelled_promptly(
    capsysbinary: pytest.CaptureFixture[bytes],
) -> None:
    rows = ScanPrinter(Output.TABLE, lambda *_: None, keys_only=True, is_buffered=False)

    async def scan() -> None:
        for number in range(ROWS):
            rows.add(b"%06d" % number, b"")
            await rows.drain()

    scanning = asyncio.create_task(scan())
    await asyncio.sleep(0)  # it has drawn the first part
    scanning.cancel()
    with pytest.raises(asyncio.CancelledError):
        await scanning
    assert b"001000" not in capsysbinary.readouterr().out
