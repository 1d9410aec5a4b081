"""On real nodes, each workload of `kvstore chaos` finds the bugs that the manual says it finds."""

import json
import re
import subprocess
import sys
import tomllib
from pathlib import Path
from typing import NamedTuple

import pytest

from kvstore.proof.workloads import WORKLOADS
from tools.mutants.planting import (
    ROOT,
    Mutant,
    check_all_apply,
    environment,
    planted,
    read_catalogue,
    read_sources,
)

OWN_BUGS = {
    name: Mutant(name=name, tests=(), **fields)
    for name, fields in tomllib.loads(
        Path(__file__).with_name("planted_bugs.toml").read_text()
    ).items()
}
BUGS = read_catalogue() | OWN_BUGS


class Case(NamedTuple):
    workload: str
    bug: str
    finding: str
    """A regular expression for the start of "promise: detail"."""
    faults: str = "none"
    duration_s: int = 5


NOT_LINEARIZABLE = "register: no order explains"
WRONG_COUNT = "counter: .* it must have "
OLD_READ = "(read your writes|monotonic reads): "
CASES = [
    Case("register", "condition-by-value-ignored", NOT_LINEARIZABLE),
    Case("counter", "mutation-lost", WRONG_COUNT),
    Case("counter", "mutation-applied-twice", WRONG_COUNT),
    Case("bank", "mutation-lost", "bank: "),
    Case("transfers", "prepared-writes-lost", "bank: "),
    Case("lists", "reads-not-validated", "transactions: "),
    Case("set", "put-lost", "set: .* is lost"),
    Case("set", "put-under-another-key", "set: .* is made up"),
    Case("set", "delete-lost", "set: .* is resurrected"),
    Case("append", "mutation-lost", "list: .* is lost"),
    Case("append", "mutation-applied-twice", "list: .* is duplicated"),
    Case("append", "append-overtakes", "list: "),
    Case("scan", "scan-skips-a-key", NOT_LINEARIZABLE),
    Case("scan", "scan-served-from-a-cache", NOT_LINEARIZABLE),
    Case("scan", "merged-scan-asks-no-peer", NOT_LINEARIZABLE),
    Case("revision", "condition-by-revision-ignored", NOT_LINEARIZABLE),
    Case("lock", "fence-ignored", NOT_LINEARIZABLE, duration_s=10),
    Case("coordination", "fence-ignored", NOT_LINEARIZABLE, duration_s=10),
    Case("coordination", "campaign-has-one-term", "coordination recovers: .* a leader", "none", 10),
    Case(
        "coordination",
        "registration-not-written-again",
        "coordination recovers: .* registration",
        duration_s=15,
    ),
    Case("lifetime", "ttl-cut-by-a-fifth", "no key expires early: ", duration_s=8),
    Case("lifetime", "ttl-cut-by-a-fifth", "no key expires early: ", "clock", 30),
    Case("lifetime", "expired-key-comes-back", NOT_LINEARIZABLE, duration_s=8),
    Case("token", "token-is-empty", OLD_READ, "partition", 15),
    Case("token", "token-believed", "tokens are taken: .* forged"),
    Case("watch", "event-skipped", "stream: .* did not give it"),
    Case("watch", "event-repeated", "stream: .* already"),
    Case("watch", "events-reversed", "stream: .* already"),
    Case("watch", "event-of-another-key", "stream: .* no unmatched write explains it"),
    Case("watch", "initial-scan-skips-a-key", "stream: ", duration_s=10),
    Case("near", "near-session-goes-back", OLD_READ),
    Case("near", "near-keeps-changed", "receipt: "),
    # Each phase of `mixed` uses only some features, so a short run may never reach the bug.
    Case("mixed", "mutation-lost", "mixed: ", duration_s=30),
    Case("mixed", "condition-by-revision-ignored", "mixed: ", duration_s=60),
]
QUICK = ("append", "append-overtakes")
"""The case that runs for every change. It needs no race: two appends and the final read suffice."""


def parameter(case):
    marks = () if case[:2] == QUICK else pytest.mark.chaos
    return pytest.param(case, id=f"{case.workload}-{case.bug}-{case.faults}", marks=marks)


def test_each_workload_has_a_row_in_the_manual_and_a_planted_bug():
    section = (
        (ROOT / "docs/operate/chaos.md").read_text().split("## Workloads")[1].split("\n## ")[0]
    )
    rows = re.findall(r"^\| `([\w-]+)` \|", section, re.MULTILINE)
    assert set(rows) == set(WORKLOADS) == {case.workload for case in CASES}


def test_each_bug_is_used_and_applies_to_the_sources():
    used = {case.bug for case in CASES}
    assert OWN_BUGS.keys() <= used
    check_all_apply([BUGS[name] for name in used], read_sources())


@pytest.mark.process
@pytest.mark.parametrize("case", [parameter(case) for case in CASES])
def test_a_workload_finds_its_bug(case, tmp_path):
    report = tmp_path / "report"
    options = (
        f"--seed 1 --partitions 4 --clients 6 --rate 100 --workload {case.workload}"
        f" --faults {case.faults} --duration {case.duration_s}"
    )
    with planted(BUGS[case.bug]) as tree:
        done = subprocess.run(
            [sys.executable, "-m", "kvstore", "chaos", "--report", report, *options.split()],
            env={k: v for k, v in environment(tree).items() if not k.startswith("KVSTORE_")},
            capture_output=True,
            text=True,
            check=False,
        )
    output = done.stderr + done.stdout
    assert done.returncode == 1, output
    assert "verdict: violation" in done.stdout, output
    assert (report / "report.html").is_file()
    findings = json.loads((report / "verdict.json").read_text())["findings"]
    found = [f"{each['promise']}: {each['detail']}" for each in findings]
    assert any(re.match(case.finding, each) for each in found), found
