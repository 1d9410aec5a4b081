"""A short run of the fuzzer that `python -m tests.replica.fuzz` runs at length."""

from tests.replica.fuzz import Fuzzer


def test_the_receiver_accepts_only_snapshots_that_were_sent_under_fuzzed_input() -> None:
    fuzzer = Fuzzer(seed=0)
    fuzzer.run(20_000)
    outcomes = fuzzer.outcomes
    for outcome in ("rounds", "DecodeError", "CodecError", "refused", "acknowledged"):
        assert outcomes[outcome] > 100, outcomes
    assert outcomes["whole states"] > 50, outcomes
