"""Admission control on a host: limits, request timeouts, and the reasons given for rejections."""

from types import SimpleNamespace
from typing import cast

import pytest

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.raft.config import RaftConfig
from kvstore.server.replica.admission import (
    DRAIN_TICKS_MAX,
    PARTITION_REQUESTS_MIN,
    Admission,
    AdmissionLimits,
)
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest, SectionResult, SectionStatus, WriteRequest
from tests.replica.world import RecordedReply

ME, PEER = ReplicaId(1), ReplicaId(2)
ONE, OTHER, THIRD = "[::1]:1", "[::1]:2", "[::1]:3"


def admission(requests_max: int = 4, bytes_max: int = 100) -> Admission:
    contacts = PeerContacts(ME, [PEER], 12)
    return Admission(ME, contacts, AdmissionLimits(requests_max, bytes_max), RaftConfig())


def test_a_batch_over_a_limit_is_rejected_with_a_message_that_names_the_limit() -> None:
    controller = admission()
    assert controller.admit(ONE, 4, 10) is None
    assert controller.admit(OTHER, 1, 10) == "4 requests are under way; the limit is 4"
    controller.release(ONE, 4, 10)
    assert controller.admit(ONE, 1, 90) is None
    assert controller.admit(OTHER, 1, 11) == "90 bytes are under way; the limit is 100"


def test_a_greedy_connection_gets_half_of_the_capacity_and_others_get_the_rest() -> None:
    controller = admission(requests_max=12, bytes_max=1200)
    assert [controller.admit(ONE, 1, 1) is None for _ in range(7)] == [True] * 6 + [False]
    assert [controller.admit(OTHER, 1, 1) is None for _ in range(4)] == [True] * 3 + [False]
    assert controller.admit(THIRD, 3, 1) is None


def test_greedy_connections_get_equal_shares_and_leave_one_share_free() -> None:
    controller = admission(requests_max=12)
    peers = (ONE, OTHER, THIRD)
    taken = dict.fromkeys(peers, 0)
    for _ in range(12):
        for peer in peers:
            taken[peer] += controller.admit(peer, 1, 1) is None
    assert taken == dict.fromkeys(peers, 3)


def test_the_rejection_of_a_greedy_connection_reports_its_share() -> None:
    controller = admission(requests_max=4)
    assert controller.admit(ONE, 2, 10) is None
    assert controller.admit(ONE, 1, 10) == (
        "2 requests, 10 bytes, of this connection are under way, and with this batch it would have "
        "more than is left for others, of 4 requests and 100 bytes in all"
    )
    assert controller.admit(OTHER, 2, 10) is None


def test_the_byte_limit_is_shared_between_connections_like_the_request_limit() -> None:
    controller = admission(requests_max=100, bytes_max=100)
    assert controller.admit(ONE, 1, 50) is None
    assert controller.admit(ONE, 1, 1) is not None
    assert controller.admit(OTHER, 1, 50) is None


def test_a_connection_without_requests_in_flight_is_not_tracked() -> None:
    controller = admission()
    for number in range(100):
        assert controller.admit(f"[::1]:{number}", 1, 1) is None
        controller.release(f"[::1]:{number}", 1, 1)
    assert not controller._usage


@pytest.mark.parametrize(
    ("under_way", "all_under_way", "is_greedy"),
    [
        (PARTITION_REQUESTS_MIN - 1, 1000, False),  # too few to matter
        (500, 500, False),  # an equal share remains
        (501, 501, True),
        (250, 750, False),
        (251, 750, True),
    ],
)
def test_a_partition_may_have_no_more_requests_in_flight_than_remain_for_others(
    under_way: int, all_under_way: int, is_greedy: bool
) -> None:
    controller = admission(requests_max=1000)
    assert controller.admit(ONE, all_under_way, 0) is None
    assert (
        controller.exceeds_share(cast("Replica", SimpleNamespace(requests=under_way))) == is_greedy
    )


def test_released_requests_free_their_capacity() -> None:
    controller = admission()
    for _ in range(100):
        assert controller.admit(ONE, 4, 100) is None
        controller.release(ONE, 4, 100)


def test_a_batch_larger_than_the_limits_is_admitted_alone() -> None:
    controller = admission()
    assert controller.admit(ONE, 10, 1000) is None
    assert controller.admit(ONE, 1, 1) is not None
    controller.release(ONE, 10, 1000)
    assert controller.admit(ONE, 1, 1) is None


@pytest.mark.parametrize(
    ("leave_in_a_tick", "under_way", "ticks"),
    [(0, 4000, DRAIN_TICKS_MAX), (100, 4000, 20), (100, 2000, 10), (100, 10, 1), (0, 0, 20)],
)
def test_the_retry_hint_is_the_time_to_drain_half_of_the_requests_in_flight(
    leave_in_a_tick: int, under_way: int, ticks: int
) -> None:
    controller = admission(requests_max=10_000)
    for _ in range(100):
        assert controller.admit(ONE, leave_in_a_tick, 0) is None
        controller.release(ONE, leave_in_a_tick, 0)
        controller.tick()
    assert controller.admit(ONE, under_way, 0) is None
    assert controller.drains_in_ticks() == ticks


def test_a_request_times_out_at_its_deadline_and_not_before() -> None:
    controller = admission()
    reply = RecordedReply()
    controller.expire_in(ReadRequest(reply, 0, [b"key"]), 3)
    controller.tick()
    controller.tick()
    assert reply.status is None
    controller.tick()
    assert reply.status is SectionStatus.UNAVAILABLE


def test_a_distant_deadline_holds_and_keeps_no_settled_request_in_memory() -> None:
    controller = admission()
    reply = RecordedReply()
    settled = ReadRequest(RecordedReply(), 0, [b"key"])
    controller.expire_in(ReadRequest(reply, 0, [b"key"]), 1000)
    controller.expire_in(settled, 1000)
    settled.abandon()
    for _ in range(999):
        controller.tick()
    assert reply.status is None
    assert sum(map(len, controller._expiring.values())) == 1
    controller.tick()
    assert reply.status is SectionStatus.UNAVAILABLE


def test_a_write_that_times_out_is_unavailable_unless_it_was_already_proposed() -> None:
    controller = admission()
    waiting, proposed = RecordedReply(), RecordedReply()
    controller.expire_in(WriteRequest(waiting, 0, b"command"), 1)
    request = WriteRequest(proposed, 0, b"command")
    request.is_proposed = True
    controller.expire_in(request, 1)
    controller.tick()
    assert waiting.status is SectionStatus.UNAVAILABLE
    assert proposed.status is SectionStatus.UNKNOWN


def test_a_settled_request_gets_no_second_response_and_drops_its_payload() -> None:
    controller = admission()
    reply = RecordedReply()
    request = WriteRequest(reply, 0, b"command")
    controller.expire_in(request, 1)
    request.settle(SectionResult(SectionStatus.OK, b"result"))
    assert request.command == b""
    controller.tick()
    assert reply.status is SectionStatus.OK


def test_an_abandoned_request_gets_no_response() -> None:
    reply = RecordedReply()
    request = WriteRequest(reply, 0, b"command")
    request.abandon()
    request.settle(SectionResult(SectionStatus.OK))
    assert reply.response is None
