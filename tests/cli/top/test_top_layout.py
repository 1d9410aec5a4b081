"""The screen layout of `kvstore top`, for terminals of all sizes and keys of all kinds."""

from dataclasses import replace

import pytest
from rich.cells import cell_len

from kvstore.cli.top.top_figures import NodeFigures, PartitionFigures, TopFrame
from kvstore.cli.top.top_layout import Style, render_frame
from kvstore.client.admin.health import HealthSummary, Severity
from kvstore.client.admin.hot_keys import HotKey
from kvstore.cluster.ids import PartitionId
from kvstore.dashboard.activity import RateAndLatency


def node(name: str, state: str = "up") -> NodeFigures:
    figures = (123_456.7, 0.84, 98_765.4, 12.34, 0.3, 7.0, 1.07, 3 << 30, 42)
    return NodeFigures(name, "10.0.0.1:7001", state, 12, 1_234_567, 5 << 40, *figures)


def hot(key: bytes) -> HotKey:
    return HotKey(key, PartitionId(7), 812.4, 0.613)


def top_frame(
    nodes: int = 3, partitions: int = 16, keys: tuple[bytes, ...] = (b"user/1",), down: str = ""
) -> TopFrame:
    names = [f"n{number}" for number in range(1, nodes + 1)]
    return TopFrame(
        at_s=0.0,
        problem=None,
        is_healthy=not down,
        verdict=HealthSummary(
            Severity.WARNING if down else Severity.GOOD, "It is as it is", ("What to do.",)
        ),
        reads=RateAndLatency(1234.0, 0.5, 2.0),
        writes=RateAndLatency(0.4, 0.5, 2.0),
        scans=RateAndLatency(),
        refused_per_s=0.0,
        nodes=[node(name, "down" if name == down else "up") for name in names],
        partitions=[
            PartitionFigures(each, "n1", 9.0, 1.0, 2048.0, 0) for each in range(partitions)
        ],
        hot_by="reads",
        hot_keys=[hot(key) for key in keys],
        hot_keys_problem=None,
    )


def text_of(frame: TopFrame, width: int, height: int) -> str:
    return "\n".join(line.text.rstrip() for line in render_frame(frame, width, height, "q quit"))


@pytest.mark.parametrize("height", [1, 2, 10, 24, 60, 200])
@pytest.mark.parametrize("width", [1, 2, 40, 80, 100, 140, 400])
@pytest.mark.parametrize(("nodes", "partitions"), [(1, 1), (3, 16), (64, 1024)])
def test_a_frame_fills_every_terminal_exactly(
    width: int, height: int, nodes: int, partitions: int
) -> None:
    keys = (b"plain", "漢字".encode() * 300, b"\xff" * 4096, "e\u0301".encode() * 50)
    lines = render_frame(top_frame(nodes, partitions, keys), width, height, "q quit")
    assert len(lines) == height
    assert {cell_len(line.text) for line in lines} == {width}


def test_80_columns_are_enough_for_all_figures_of_a_node() -> None:
    titles, first = text_of(top_frame(), 80, 24).splitlines()[4:6]
    assert " ".join(titles.split()) == (
        "node state reads/s p99 ms writes/s p99 ms cpu memory free lag leads"
    )
    assert " ".join(first.split()) == "n1 up 123K 0.8 98,765 12.3 107% 3.0G 5.0T 1.2M 12"


@pytest.mark.parametrize(
    ("key", "shown"),
    [
        (b"\x1b]0;title\x07\x1b[2J", r"\x1b]0;title\x07\x1b[2J"),
        (b"\xc2\x9b31m", r"\x9b31m"),
        (b"a\r\nb\tc\x08\x7f", r"a\r\nb\tc\x08\x7f"),
        ("\u202egnp.exe\u2028\u200b".encode(), r"\u202egnp.exe\u2028\u200b"),
        (b"\xff\x1b", r"\xff\x1b"),
        ("Zürich 漢字".encode(), "Zürich 漢字"),
    ],
    ids=["escape", "c1", "controls", "invisible", "no-text", "text"],
)
def test_unprintable_characters_in_keys_are_escaped(key: bytes, shown: str) -> None:
    lines = render_frame(top_frame(keys=(key,)), 80, 24)
    assert all(line.text.isprintable() for line in lines)
    assert shown in text_of(top_frame(keys=(key,)), 80, 24)


def test_unhealthy_nodes_are_listed_first_among_many() -> None:
    lines = render_frame(top_frame(nodes=64, down="n50"), 80, 24, "q quit")
    rows = [line for line in lines if line.text.startswith("n")]
    assert rows[1].text.split()[:2] == ["n50", "down"]
    assert rows[1].style is Style.BAD
    assert "59 more nodes" in text_of(top_frame(nodes=64, down="n50"), 80, 24)


def test_a_failed_poll_shows_no_stale_figures() -> None:
    unanswered = replace(top_frame(), problem="refused", reads=None, refused_per_s=None)
    text = text_of(unanswered, 80, 24)
    assert "reads -" in text
    assert "partition" not in text


@pytest.mark.parametrize("width", [80, 100])
def test_long_advice_is_wrapped_and_leaves_room_for_all_tables(width: int) -> None:
    advice = (
        "All keys can be read and written.",
        "Start n2 again, and it catches up automatically. If it will not come back: start it on an"
        " empty disk with --rejoin, or add a node with --join and then kvstore node remove n2"
        " --dead",
    )
    state = "n2 is down; nothing was lost; 16 partitions are served by 2 of 3 replicas"
    frame = replace(top_frame(down="n2"), verdict=HealthSummary(Severity.WARNING, state, advice))
    text = " ".join(text_of(frame, width, 24).split())
    assert state in text
    assert " ".join(advice) in text
    assert "user/1" in text


def test_endless_advice_is_truncated() -> None:
    frame = replace(top_frame(), verdict=HealthSummary(Severity.WARNING, "Down", ("Act.",) * 500))
    text = text_of(frame, 80, 24)
    assert text.splitlines()[5].endswith("…")
    assert "user/1" in text
