"""Workers (simulated clients that run the workloads) find bugs planted in the client library."""

from collections.abc import Callable, Mapping
from typing import Any

import pytest

from kvstore import UNSET, AsyncClient
from kvstore.client.dispatch import tokens
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import SessionReads
from kvstore.client.lock.lock import Lock
from kvstore.client.scan.scan import AsyncScan
from kvstore.cluster.ids import PartitionId
from kvstore.codec.locks import Fence
from kvstore.codec.read_level import encode_level_read
from kvstore.proof.simulation.faults import PROFILES
from tests.simulation.seeds import (
    first_failure,
    has_one_node,
    has_three_replicas,
    only_workloads,
)

Plant = Callable[[pytest.MonkeyPatch], None]


def conditions_by_revision_are_not_sent(patch: pytest.MonkeyPatch) -> None:
    put = AsyncClient.put

    async def unconditionally(client: AsyncClient, *args: Any, **named: Any) -> Any:
        return await put(client, *args, **named | {"if_revision": UNSET})

    patch.setattr(AsyncClient, "put", unconditionally)


def transactions_are_done_twice(patch: pytest.MonkeyPatch) -> None:
    transaction = AsyncClient.transaction

    async def twice(client: AsyncClient, *args: Any, **named: Any) -> Any:
        await transaction(client, *args, **named)
        return await transaction(client, *args, **named)

    patch.setattr(AsyncClient, "transaction", twice)


def fences_are_never_too_old(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Lock, "fence", property(lambda lock: Fence(lock.name, 1 << 60)))


def locks_outlive_a_pause(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(Lock, "is_lost", property(lambda lock: lock._lost_reason is not None))


def pinned_scans_resume_on_current_data(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(AsyncScan, "pin", lambda scan: scan.cursor)


def forged_tokens_are_accepted(patch: pytest.MonkeyPatch) -> None:
    async def believe(
        dispatcher: Dispatcher, claims: Mapping[PartitionId, int], _deadline_s: float
    ) -> None:
        for partition, index in claims.items():
            dispatcher.routing.seen_indexes[partition] = index

    patch.setattr(tokens, "confirm_indexes", believe)


@pytest.mark.parametrize(
    ("plant", "workload", "invariant"),
    [
        (conditions_by_revision_are_not_sent, "revision", "what clients saw"),
        (transactions_are_done_twice, "bank", "what clients saw"),
        (fences_are_never_too_old, "lock", "what clients saw"),
        (locks_outlive_a_pause, "lock", "locks end"),
        (pinned_scans_resume_on_current_data, "bank", "what clients saw"),
        (forged_tokens_are_accepted, "token", "tokens are taken"),
    ],
)
def test_a_bug_planted_in_the_client_library_is_found(
    plant: Plant, workload: str, invariant: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    only_workloads(monkeypatch, workload)
    assert first_failure(PROFILES["calm"], has_one_node).invariant == invariant


def test_session_reads_that_omit_their_seen_index_are_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(SessionReads, "body", lambda section: encode_level_read(0, section.keys))
    only_workloads(monkeypatch, "token")
    assert first_failure(PROFILES["network"], has_three_replicas).invariant == "levels of reads"
