"""HyperLogLogs. tests/redis/comparison checks their bytes and their counts against Redis."""

from random import Random

import pytest

from kvstore.gateways.redis.core.numbers import INT_MAX
from kvstore.gateways.redis.hyperloglog import sketch
from kvstore.gateways.redis.hyperloglog.encoding import HyperLogLog, decode
from tests.redis.conftest import Commands

OUTDATED_SPARSE = b"HYLL\1" + bytes(10) + b"\x80"


def registers(seed: int, used: int, highest: int) -> bytearray:
    random, drawn = Random(seed), bytearray(sketch.REGISTERS)
    for index in random.sample(range(sketch.REGISTERS), used):
        drawn[index] = random.randint(1, highest)
    return drawn


@pytest.mark.parametrize(
    ("used", "highest", "is_dense"),
    [(0, 1, False), (1000, 32, False), (100, 51, True), (sketch.REGISTERS, 63, True)],
)
def test_registers_survive_their_encoding(used: int, highest: int, is_dense: bool) -> None:
    decoded = decode(HyperLogLog(registers(0, used, highest)).encode())
    assert (decoded.registers, decoded.is_dense) == (registers(0, used, highest), is_dense)


def test_a_union_has_the_higher_of_each_register() -> None:
    first, second = registers(1, 12_000, 63), registers(2, 12_000, 63)
    assert sketch.union(first, second) == bytes(map(max, first, second))


async def test_a_count_follows_additions_and_writes_nothing(redis: Commands) -> None:
    await redis.multi("PFADD seen a b", "EXPIRE seen 100", "PFADD seen c a")
    revision = redis.client.revision
    assert await redis.multi("PFCOUNT seen", "PFADD seen b", "TTL seen") == [3, 0, 100]
    assert redis.client.revision == revision


@pytest.mark.parametrize("body", [b"", b"\x7f\xff\x80", b"\x7f", b"\x7f\xff" * 100_000], ids=len)
async def test_a_damaged_string_is_refused(redis: Commands, body: bytes) -> None:
    await redis("SET damaged", OUTDATED_SPARSE + body)
    for request in ("PFCOUNT damaged", "PFADD damaged a", "PFMERGE other damaged"):
        assert (await redis(request)).startswith("-INVALIDOBJ")


async def test_saturated_registers_give_the_highest_count(redis: Commands) -> None:
    await redis("SET full", HyperLogLog(bytearray([51]) * sketch.REGISTERS).encode())
    assert await redis("PFCOUNT full") == INT_MAX
