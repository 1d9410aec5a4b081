"""Responses to wrong tokens are delayed with exponential backoff."""

from kvstore.security import wrong_tokens
from kvstore.security.wrong_tokens import DELAY_S_MAX, RESET_AFTER_S, WrongTokenCounter, delay_s


def test_each_consecutive_wrong_token_doubles_the_delay_up_to_a_limit() -> None:
    delays = [delay_s(count) for count in range(1, 100)]
    assert delays[:3] == [0.25, 0.5, 1.0]
    assert max(delays) == delays[-1] == DELAY_S_MAX


def test_wrong_tokens_are_counted_per_address() -> None:
    counts = WrongTokenCounter()
    assert [counts.record("a", 0), counts.record("a", 1), counts.record("b", 1)] == [
        1,
        2,
        1,
    ]


def test_the_count_of_wrong_tokens_resets_after_a_quiet_period() -> None:
    counts = WrongTokenCounter()
    counts.record("a", 0)
    assert counts.record("a", RESET_AFTER_S) == 2
    assert counts.record("a", 2 * RESET_AFTER_S + 1) == 1


def test_the_number_of_tracked_addresses_is_bounded() -> None:
    counts = WrongTokenCounter()
    for number in range(wrong_tokens.ADDRESSES_MAX + 10):
        counts.record(str(number), 0)
    assert len(counts._wrong) == wrong_tokens.ADDRESSES_MAX
