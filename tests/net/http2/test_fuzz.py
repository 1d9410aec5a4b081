"""A short run of the fuzzer, `python -m tests.net.http2.fuzz`."""

from tests.net.http2.fuzz import Fuzzer


def test_fuzzed_input_at_worst_ends_its_connection() -> None:
    fuzzer = Fuzzer(seed=0)
    fuzzer.run(3_000)
    outcomes = fuzzer.outcomes
    assert min(outcomes["server ended"], outcomes["client ended"]) > 200
    assert min(outcomes["server goes on"], outcomes["client goes on"]) > 200
    assert min(outcomes["odd calls answered"], outcomes["odd calls refused"]) > 100
    assert min(outcomes["answers"], outcomes["failures"]) > 200
