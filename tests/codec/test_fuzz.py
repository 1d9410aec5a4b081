"""A short run of the fuzzer for codecs."""

from tests.codec.fuzz import case
from tests.support.fuzzing import run


def test_damaged_bytes_are_decoded_or_refused() -> None:
    outcomes = run(case, range(10_000))
    assert outcomes["refused"] > 1000
    assert outcomes.keys() >= {"check_command", "decode_commit", "decode_cursor", "decode_map"}
