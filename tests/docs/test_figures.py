"""The README's figures of speed are those in `benchmarks/results/`, from the latest release."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
SPEED = (ROOT / "README.md").read_text().partition("\n## Speed\n")[2].partition("\n## ")[0]
HEADLINE, EVERYDAY, SCALE_OUT, APPLICATIONS = (
    (ROOT / f"benchmarks/results/{name}.md").read_text()
    for name in ("etcd-headline", "etcd-everyday", "scale-out", "redis-applications")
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
        ("puts, 256 tasks", "`put-256`"),
        ("puts, 16 processes", "`put-processes`"),
        ("listings of ten keys", "`list-10`"),
        ("transactions on two keys", "`transfer`"),
    ],
)
def test_a_row_of_the_table_has_the_measured_figures(row, case):
    assert cells(SPEED, row)[1:] == [
        figure(HEADLINE, "Operations per second", case),
        figure(HEADLINE, "99th percentile", case) + " ms",
        *(figure(HEADLINE, etcd, case) for etcd in ETCDS),
    ]
    gain = float(figure(HEADLINE, "Throughput: kvstore ÷", case))
    assert f"is {gain:.1f} times as fast in each row" in SPEED


def test_the_text_has_the_measured_figures_and_no_others():
    text = "\n".join(line for line in SPEED.splitlines() if not line.startswith("|"))
    sync_ms = float(setting(HEADLINE, "bare write and fdatasync").split()[0]) / 1000
    queues = [cells(APPLICATIONS, name) for name in ("Celery", "RQ", "BullMQ")]
    of_redis = [float(row[column]) for row in queues for column in (3, 5)]
    assert re.findall(r"\d+(?:\.\d+)?%?", text) == [
        figure(SCALE_OUT, "Ratios", "kvstore-9 | kvstore-3 |", "puts"),
        figure(SCALE_OUT, "Ratios", "kvstore-9 | kvstore-3 |", "gets"),
        figure(SCALE_OUT, "Ratios", "kvstore-4 | kvstore-3 |", "listings"),
        f"{float(setting(SCALE_OUT, 'share')):.0%}",
        setting(SCALE_OUT, "rounds"),
        setting(HEADLINE, "rounds"),
        setting(HEADLINE, "seconds"),
        f"{float(re.search(r'([0-9.]+)GHz', HEADLINE)[1]):g}",
        f"{sync_ms:.2f}",
        str(len(set(re.findall(r"(?m)^\| `(\S+)`", EVERYDAY)))),
        *(figure(EVERYDAY, etcd, "**geometric mean of all") for etcd in ETCDS),
        f"{float(figure(HEADLINE, 'Throughput: kvstore ÷', '`put-256`')):.1f}",
        figure(HEADLINE, "Throughput: interpreted ÷", "`put-processes`", "valkey"),
        f"{1 / max(of_redis):.0f}",
        f"{1 / min(of_redis):.0f}",
    ]
    assert f"etcd {setting(HEADLINE, 'store etcd')} from Python" in SPEED


def test_the_results_are_from_one_build_of_this_release_on_a_quiet_machine():
    """A version counts as released once the changelog gives it a date."""
    version = re.search(r"(?m)^## \[(.*)\] - \d{4}-", (ROOT / "CHANGELOG.md").read_text())[1]
    assert setting(HEADLINE, "store kvstore").startswith(f"{version},")
    for result in (HEADLINE, EVERYDAY, SCALE_OUT, APPLICATIONS):
        assert re.match(r"\w+", setting(result, "kvstore"))[0] in setting(HEADLINE, "kvstore")
        assert setting(result, "failed calls") == "0"
        assert setting(result, "machine busy").startswith("no")
