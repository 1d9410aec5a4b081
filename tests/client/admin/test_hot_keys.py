"""Finding hot keys and hot partitions, and the advice on them."""

from dataclasses import replace
from typing import Any, cast

import pytest

from kvstore.client.admin.hot_keys import HotKey, advice_on, fetch_hot_keys, find_hot_spots
from kvstore.client.admin.status import GroupStatus
from kvstore.cluster.ids import PartitionId, group_of
from kvstore.cluster.partition.placement import with_first
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.routing import key_hash, partition_for
from kvstore.errors import InvalidArgument, Outcome, PermissionDenied, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import OUTCOME_KEY, PERMISSION_DENIED_REASON, REASON_KEY, CallFailed, Code
from tests.cluster.partition.maps import map_of

PARTITIONS = 16
MAP = map_of(3, PARTITIONS)


def hot(key: bytes, per_s: float) -> HotKey:
    return HotKey(key, PartitionId(0), per_s, 0.5)


@pytest.mark.parametrize(
    ("keys", "is_read", "said"),
    [
        ([hot(b"a", 50)], True, "near_cache_bytes"),
        ([hot(b"a", 50)], False, "split it into several keys"),
        ([hot(b"{t}a", 9), hot(b"{t}b", 9)], True, "share the hash tag {t}"),
        ([hot(b"a", 9), hot(b"b", 9)], True, "none of its keys stands out"),
        ([hot(b"x", 9), *(hot(b"{t}%d" % n, 5) for n in range(9))], True, "the hash tag {t}"),
        ([], True, "none of its keys stands out"),
    ],
)
def test_the_advice_depends_on_which_keys_are_hot(
    keys: list[HotKey], is_read: bool, said: str
) -> None:
    assert said in advice_on(keys, 100, is_read=is_read)


class Nodes:
    """Fake nodes that report their hot keys. Those beyond the given responses are down."""

    def __init__(self, *answers: dict[bytes, float]) -> None:
        self._responses = list(answers)
        self.calls = 0

    def to(self, _address: str) -> Nodes:
        return self

    async def call(self, *_asked: object) -> pb.HotKeysResponse:
        self.calls += 1
        if not self._responses:
            raise CallFailed(Code.UNAVAILABLE, "down")
        answer = self._responses.pop(0)
        keys = [pb.HotKey(key=key, per_s=per_s) for key, per_s in answer.items()]
        return pb.HotKeysResponse(keys=keys, total_per_s=2 * sum(answer.values()))


class DenyingNodes(Nodes):
    """Fake nodes that deny the user permission."""

    async def call(self, *_asked: object) -> pb.HotKeysResponse:
        trailers = {OUTCOME_KEY: Outcome.DEFINITE.value, REASON_KEY: PERMISSION_DENIED_REASON}
        raise CallFailed(Code.PERMISSION_DENIED, "you may not", trailers)


async def test_the_rates_of_a_key_that_is_hot_on_several_nodes_are_summed() -> None:
    nodes = cast("Any", Nodes({b"a": 10, b"b": 30}, {b"a": 25}))
    found = await fetch_hot_keys(nodes, MAP, "reads", 1, 1.0)
    partition = partition_of_hash(key_hash(b"a"), PARTITIONS)
    assert found == (HotKey(b"a", PartitionId(partition), 35, 0.25 * 35 / 32.5),)


async def test_fetching_hot_keys_reports_why_if_no_node_responds() -> None:
    with pytest.raises(Unavailable, match="no node reports its hot keys: down"):
        await fetch_hot_keys(cast("Any", Nodes()), MAP, "reads", 1, 1.0)


@pytest.mark.parametrize(("by", "limit"), [("size", 10), ("reads", 0), ("reads", 65)])
async def test_fetching_hot_keys_rejects_a_bad_criterion_or_limit(by: Any, limit: int) -> None:
    with pytest.raises(InvalidArgument, match="it must be"):
        await fetch_hot_keys(cast("Any", Nodes()), MAP, by, limit, 1.0)


def groups(rates: dict[int, float]) -> list[GroupStatus]:
    return [
        GroupStatus(group_of(PartitionId(place)), (), None, reads_per_s=rates.get(place, 10))
        for place in range(PARTITIONS)
    ]


async def test_a_partition_with_four_times_its_share_is_a_hot_spot() -> None:
    partition = partition_of_hash(key_hash(b"a"), PARTITIONS)
    nodes = cast("Any", Nodes({b"a": 100}, {b"a": 0}, {}, {}))
    (spot,) = await find_hot_spots(nodes, MAP, groups({partition: 150}), 1.0)
    assert (spot.partition, spot.share) == (partition, 0.5)
    assert "near_cache_bytes" in spot.advice


async def test_a_user_without_permission_sees_the_hot_partition_but_not_its_keys() -> None:
    (spot,) = await find_hot_spots(cast("Any", DenyingNodes()), MAP, groups({3: 150}), 1.0)
    assert (spot.partition, spot.keys) == (3, ())
    assert "may not" in spot.advice
    with pytest.raises(PermissionDenied):
        await fetch_hot_keys(cast("Any", DenyingNodes()), MAP, "reads", 1, 1.0)


@pytest.mark.parametrize("rates", [{}, {3: 30}, dict.fromkeys(range(PARTITIONS), 0) | {3: 50}])
async def test_even_or_low_load_is_no_hot_spot_and_queries_no_node(rates: dict[int, float]) -> None:
    nodes = Nodes()
    assert await find_hot_spots(cast("Any", nodes), MAP, groups(rates), 1.0) == ()
    assert not nodes.calls


def led(rates, stand_in=None):
    """Returns groups that are led by their preferred leaders, or else all by `stand_in`."""
    return [
        replace(group, leader=stand_in or f"n{info.preferred_leader}")
        for group, info in zip(groups(rates), MAP.partitions, strict=True)
    ]


OF_N1, OF_N2, OF_N3 = (
    [info.partition for info in MAP.partitions if info.preferred_leader == node]
    for node in (1, 2, 3)
)


@pytest.mark.parametrize("count", [2, 3, 5])
async def test_a_spread_is_advised_for_hot_partitions_that_share_a_leader(count):
    rates = dict.fromkeys(OF_N1[:count], 500)
    spots = await find_hot_spots(Nodes({}, {}, {}, {}), MAP, led(rates), 1.0)
    advice = f"run `kvstore leaders spread` to separate the {count} hot partitions that n1 leads"
    assert {spot.partition: spot.advice for spot in spots} == dict.fromkeys(rates, advice)


@pytest.mark.parametrize(
    ("hot", "stand_in"),
    [
        ([OF_N1[0], OF_N2[0]], None),
        ([OF_N1[0], OF_N2[0]], "n1"),
        ([*OF_N1[:2], OF_N2[0], OF_N3[0]], None),
    ],
    ids=["apart", "a stand-in leads", "more than nodes"],
)
async def test_a_spread_is_not_advised_if_it_would_separate_nothing(hot, stand_in):
    status = led(dict.fromkeys(hot, 500), stand_in)
    spots = await find_hot_spots(Nodes(), MAP, status, 1.0)
    assert not any("spread" in spot.advice for spot in spots)


async def test_a_spread_is_not_advised_if_it_would_end_a_gathering():
    partitions = [replace(each, members=with_first(each.members, 1)) for each in MAP.partitions]
    gathered = replace(MAP, partitions=tuple(partitions))
    status = led(dict.fromkeys(OF_N1[:3], 500), "n1")
    spots = await find_hot_spots(Nodes(), gathered, status, 1.0)
    assert spots
    assert not any("spread" in spot.advice for spot in spots)


async def test_each_hot_tag_is_named_although_another_has_64_hotter_keys():
    tags = [b"{a}", b"{b}", b"{c}"]
    reports = [{tag + b"%d" % n: 9 - place for n in range(64)} for place, tag in enumerate(tags)]
    rates = {partition_for(tag, PARTITIONS): 5000 for tag in tags}
    spots = await find_hot_spots(Nodes(*reports, {}), MAP, groups(rates), 1.0)
    advice = {spot.partition: spot.advice for spot in spots}
    for tag in tags:
        assert f"share the hash tag {tag.decode()}" in advice[partition_for(tag, PARTITIONS)]
