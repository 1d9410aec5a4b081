"""A short run of the fuzzer `python -m tests.commitlog.fuzz`."""

from tests.commitlog.fuzz import Fuzzer


def test_fuzzed_input_causes_no_unexpected_error_and_no_oversized_read() -> None:
    fuzzer = Fuzzer(seed=0)
    fuzzer.run(15_000)
    outcomes = fuzzer.outcomes
    assert {"CorruptionError", "ConfigurationError", "damage", "a log"} <= outcomes.keys()
    assert min(outcomes["damage"], outcomes["a log"], outcomes["records"]) > 1000
