"""The bit commands and LCS."""

from tests.redis.conftest import Commands


async def test_bits_count_from_the_highest_bit_of_the_first_byte(redis: Commands) -> None:
    assert await redis.multi("SETBIT a 1 1", "SETBIT a 15 1", "SETBIT a 1 1") == [0, 0, 1]
    assert await redis("GET a") == b"\x40\x01"
    assert await redis.multi("GETBIT a 15", "GETBIT a 99", "BITCOUNT a 2 -1 BIT") == [1, 0, 1]


async def test_bitpos_pads_a_string_with_zeros_unless_the_range_has_an_end(redis: Commands) -> None:
    await redis("SET a", b"\xff\xff")
    assert await redis.multi("BITPOS a 0", "BITPOS a 0 0 -1", "BITPOS a 1 1") == [16, -1, 8]


async def test_a_huge_bit_offset_is_refused_before_memory_is_allocated(redis: Commands) -> None:
    assert (await redis("SETBIT a 4000000000 1")).startswith("-ERR string exceeds maximum")


async def test_bitop_pads_shorter_strings(redis: Commands) -> None:
    await redis("MSET", "a", b"\x0f\xff", "b", b"\x3c")
    responses = await redis.multi("BITOP AND c a b", "GET c", "BITOP NOT c b", "GET c")
    assert responses == [2, b"\x0c\x00", 1, b"\xc3"]


async def test_bit_fields_wrap_saturate_or_fail(redis: Commands) -> None:
    steps = "SET i5 #1 15 INCRBY i5 5 1 OVERFLOW SAT INCRBY i5 5 -9 OVERFLOW FAIL INCRBY i5 5 -1"
    assert await redis(f"BITFIELD a {steps} GET u5 5") == [0, -16, -16, None, 16]


async def test_lcs_lists_its_matches_from_the_end(redis: Commands) -> None:
    await redis("MSET a partition b rations")
    assert await redis("LCS a b") == b"rtion"
    assert await redis("LCS a b IDX MINMATCHLEN 2 WITHMATCHLEN") == {
        b"matches": [[[5, 8], [2, 5], 4]],
        b"len": 5,
    }
