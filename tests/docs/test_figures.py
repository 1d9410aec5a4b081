"""The README's figures of speed are those in `benchmarks/results/`."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SPEED = (ROOT / "README.md").read_text().partition("\n## Speed\n")[2].partition("\n## ")[0]
HEADLINE, EVERYDAY, SCALE_OUT, STALLS = (
    (ROOT / f"benchmarks/results/{name}.md").read_text()
    for name in ("etcd-headline", "etcd-everyday", "scale-out", "stalls")
)
ETCDS = [f"Throughput: each column ÷ etcd from {language}" for language in ("Python", "Go")]


def cells(text, row):
    """Returns the cells of the first table row in `text` that begins with `row`."""
    line = next(each for each in text.splitlines() if each.startswith(f"| {row}"))
    return [cell.strip() for cell in line.split("|")[1:-1]]


def figure(result, table, row, column="interpreted"):
    """Returns a median, without its range."""
    text = result.partition(f"## {table}")[2]
    return cells(text, row)[cells(text, "").index(column)].partition(" ")[0]


def setting(result, name):
    return cells(result, f"{name} |")[1]


@pytest.mark.parametrize(
    ("row", "case"),
    [
        ("gets", "`get`"),
        ("puts", "`put`"),
        ("listings of ten keys", "`list-10`"),
        ("transactions on two keys", "`transfer`"),
    ],
)
def test_a_row_of_the_table_has_the_measured_figures(row, case):
    assert cells(SPEED, row)[1:] == [
        figure(EVERYDAY, "Operations per second", case),
        *(figure(EVERYDAY, etcd, case) for etcd in ETCDS),
    ]


def stalls(operation):
    """Returns the medians of an operation, with etcd's last."""
    return [cell.partition(" ")[0] for cell in cells(STALLS, f"{operation} |")[1:]]


def test_the_text_has_the_stalls_and_the_share_of_a_core_and_no_other_figure():
    text = "\n".join(line for line in SPEED.splitlines() if not line.startswith("|"))
    assert re.findall(r"\d+(?:[.,]\d+)?%?", text) == [
        *(stalls(operation)[column] for operation in ("stop", "kill") for column in (0, -1)),
        f"{float(setting(SCALE_OUT, 'share')):.0%}",
    ]


def test_the_manual_repeats_the_stalls_of_a_quiet_machine():
    page = (ROOT / "docs/operate/operating.md").read_text()
    rows = STALLS.partition("| longest call")[2].splitlines()[2:]
    for operation in (row.split("|")[1].strip() for row in rows):
        assert cells(page, f"{operation} |")[1:] == stalls(operation)
    assert setting(STALLS, "failed calls") == "0"
    assert setting(STALLS, "machine busy").startswith("no")


def test_the_bad_news_is_what_was_measured():
    slower = "`transfer`", "`count-1000`", "`put-20`", "`fill-clear-10`", "`connect`"
    assert all(float(figure(EVERYDAY, etcd, case)) < 1 for etcd in ETCDS for case in slower)
    assert float(figure(SCALE_OUT, "Ratios", "kvstore-4 | kvstore-3 |", "listings")) < 1
    assert float(figure(HEADLINE, "Throughput: interpreted ÷", "`put-processes`", "valkey")) < 0.5


def test_the_performance_page_repeats_the_headline_results():
    page = (ROOT / "docs/operate/performance.md").read_text()
    valkey = figure(HEADLINE, "Throughput: interpreted ÷", "`put-processes`", "valkey")
    assert f"16 processes reach {valkey} of its puts" in page
    assert f"makes {figure(HEADLINE, ETCDS[1], '`put-256`')} times the puts" in page
    rows = re.findall(r"(?m)^\| (`[\w-]+`:|\*\*geometric mean)", page.partition("## Listings")[0])
    assert len(set(rows)) == 20
    for row in rows:
        builds = "interpreted", "kvstore"
        ratios = [figure(EVERYDAY, etcd, row, build) for etcd in ETCDS for build in builds]
        assert cells(page, row)[2:] == ratios
    for row in rows[:-1]:
        assert cells(page, row)[1] == figure(EVERYDAY, "Operations per second", row)
    gain = float(figure(EVERYDAY, "Throughput: kvstore ÷", "**geometric mean"))
    assert f"is {gain:.1f} times as fast" in page
    assert not re.search(r"[Rr]elease \d", page)


def test_the_performance_page_repeats_the_ratios_of_the_features_in_breadth():
    blocks = (ROOT / "benchmarks/results/wide.md").read_text().split("\n\n")
    (ratios,) = (each for each in blocks if each.startswith("| times as long as the peer |"))
    assert ratios in (ROOT / "docs/operate/performance.md").read_text()


@pytest.mark.parametrize(
    ("result", "name"),
    [(HEADLINE, "etcd-headline"), (EVERYDAY, "etcd-everyday"), (SCALE_OUT, "scale-out")],
    ids=["headline", "everyday", "scale-out"],
)
def test_a_result_is_from_a_quiet_machine_and_the_release_that_its_section_names(result, name):
    """A release measures again only the figures that it can have changed."""
    page = (ROOT / "benchmarks/README.md").read_text()
    section = next(each for each in re.split(r"\n#+ ", page) if f"(results/{name}.md)" in each)
    version = re.search(r"on release (\d+\.\d+\.\d+)", section)[1]
    assert re.search(rf"(?m)^## \[{version}\] - ", (ROOT / "CHANGELOG.md").read_text())
    if result is SCALE_OUT:  # it names only its commit
        assert re.match(r"\w+", setting(result, "kvstore"))[0] in setting(HEADLINE, "kvstore")
    else:
        assert setting(result, "store kvstore").startswith(f"{version},")
    assert setting(result, "failed calls") == "0"
    assert setting(result, "machine busy").startswith("no")
