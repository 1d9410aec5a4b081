"""Snapshot throttling: a transfer barely affects clients, yet always makes progress."""

from kvstore.server.replica.snapshot.throttle import CHUNKS_MAX, GROWTH_TICKS, PROMPT_S, SendWindow

QUICK_S = 0.001
LATE_S = QUICK_S + 2 * PROMPT_S


def window_after(*acks_s: float) -> SendWindow:
    window = SendWindow()
    for took_s in acks_s:
        window.on_sent()
        window.on_ack(took_s)
    return window


def fill(window: SendWindow, in_flight: int = 0) -> int:
    """Sends all chunks that `window` allows, and returns their number."""
    sent = 0
    while window.may_send(in_flight + sent):
        window.on_sent()
        sent += 1
    return sent


def test_a_stream_starts_with_one_chunk_and_keeps_two_in_flight_on_an_idle_machine() -> None:
    assert fill(SendWindow()) == 1
    assert fill(window_after(QUICK_S)) == CHUNKS_MAX == 2
    assert fill(window_after(*[QUICK_S] * 100)) == CHUNKS_MAX


def test_a_stream_pauses_after_a_late_acknowledgement_until_the_next_tick() -> None:
    window = window_after(QUICK_S, LATE_S)
    assert fill(window) == 0
    window.tick()
    assert fill(window) == 1
    window.on_ack(QUICK_S)
    assert fill(window) == CHUNKS_MAX


def test_a_stream_never_stops_however_busy_the_nodes_are() -> None:
    window = window_after(QUICK_S)
    for _ in range(100):
        window.on_ack(LATE_S)
        window.tick()
        assert fill(window) == 1


def test_a_throttled_stream_has_the_next_chunk_ready_for_a_thin_link() -> None:
    window = window_after(QUICK_S, LATE_S)
    window.tick()
    assert fill(window, in_flight=1) == 1
    window.tick()
    assert fill(window, in_flight=2) == 0


def test_a_long_transfer_speeds_up_with_each_minute() -> None:
    window = window_after(QUICK_S)
    for _ in range(3 * GROWTH_TICKS):
        window.tick()
    window.on_ack(LATE_S)
    window.tick()
    assert fill(window) == 4


def test_constant_network_latency_is_not_mistaken_for_load() -> None:
    assert fill(window_after(*[0.1, 0.1 + PROMPT_S / 2] * 50)) == CHUNKS_MAX


def test_an_expedited_stream_does_not_pause() -> None:
    window = window_after(QUICK_S, LATE_S)
    window.expedite()
    assert fill(window) == CHUNKS_MAX
