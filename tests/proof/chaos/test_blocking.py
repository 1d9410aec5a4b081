"""The chaos load has blocking clients and clients that live for one write. Faults reach both."""

import asyncio
import socket
from collections import Counter
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

from kvstore import Client, KVStoreError
from kvstore.client.transport.channel import BATCH
from kvstore.proof.chaos.blocking import BLOCKING_WORKLOADS
from kvstore.proof.chaos.load import ChaosLoad
from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.chaos.recorder import HISTORY_FILE, ChaosRecorder
from kvstore.proof.judge.history import History
from kvstore.proof.judge.judge import judge
from kvstore.proof.workloads import WORKLOADS
from tests.support.waiting import until


@pytest.mark.process
async def test_blocking_clients_are_recorded_and_cut_off(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls: Counter[str] = Counter()

    def count_call(sender: socket.socket, data: bytes) -> None:
        """Only blocking connections use `sendall`. Their own methods may be compiled."""
        calls["call"] += BATCH.path.encode() in data
        send(sender, data)

    send, leave = socket.socket.sendall, Client.__exit__
    monkeypatch.setattr(socket.socket, "sendall", count_call)
    monkeypatch.setattr(Client, "__exit__", lambda *args: calls.update(["exit"]) or leave(*args))
    target, recorder = LocalTarget(nodes=1, partitions=1), ChaosRecorder(tmp_path)
    workloads = [WORKLOADS[name](b"") for name in sorted(BLOCKING_WORKLOADS)]
    async with AsyncExitStack() as cleanup:
        cleanup.callback(recorder.close)
        cleanup.push_async_callback(target.close)
        await target.open(frozenset(), tmp_path / "cluster")
        load = ChaosLoad(
            target.endpoints, target.open_channel, recorder, workloads, clients=4, rate=200, seed=1
        )
        load.start()
        cleanup.push_async_callback(load.stop)
        await until(lambda: calls["call"] > 20 and calls["exit"] > 5, every_s=0.05)
        await load.stop()
        assert load.failure is None
        await target.cut_off("n1")
        with load._blocking_client(2) as client, pytest.raises(KVStoreError):
            await asyncio.to_thread(client.get, "key", timeout_s=0.5)
    history = History.read(tmp_path / HISTORY_FILE)
    assert {each.client for each in history.operations if each.is_ok} == {1, 2, 3, 4}
    assert not judge(history).violations
