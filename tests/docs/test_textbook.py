"""The commands of "From the textbook to the code" run from top to bottom, and show their ideas."""

import re
import shlex
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.warm_commands import warm_program

PAGE = (Path(__file__).parents[2] / "docs/start/from-the-textbook.md").read_text()
ROWS = {
    idea: re.findall(r"`(.+?)`", commands)
    for idea, commands in re.findall(r"^\| (.+?) \| .+ \| `\S+` \| (`.+`) \|$", PAGE, re.MULTILINE)
}
SHOWN = {
    "single leader": r"leader.n\d",
    "consensus": "partition meta leader=",
    "quorums": "^ok to stop n1",
    "CAP": "not ok to stop",
    "linearizability": "read linearizable: ",
    "read-your-writes": "level session",
    "Lamport and vector clocks": r"term \d+, revision \d+, index \d+.*token ",
    "failover and split brain": "hello",
    "commit log": r"segment \w+",
    "LSM trees": r"\.sst",
    "Bloom filters": "filter_policy=bloomfilter",
    "isolation": "^then",
    "two-phase commit": r"(?s)receipt: .*receipt: ",
    "fencing": r"^\d+$",
    "idempotence": "passed: no increment was lost or applied twice",
    "change streams": "put\tgreeting\thello",
    "secondary indexes": "city/Oslo/42",
    "caching": r"hits=\d+",
    "hash or range partitioning": "tag 42, hash 0x",
    "consistent hashing": "partitions=4",
    "request routing": r"node n\d, partition 0",
    "hot spots": r"per_s=",
    "rebalancing": "^n4 ",
}
"""A pattern in the output of each row's commands."""


def test_every_row_has_a_file_a_command_and_an_expected_output():
    rows = re.findall(r"^\| (?!idea|---)(.+?) \|", PAGE, re.MULTILINE)
    assert rows == list(ROWS) == list(SHOWN)


@pytest.mark.process
@pytest.mark.timeout(400)
def test_the_commands_show_their_ideas(command, monkeypatch, tmp_path):
    up, put, down = re.findall(r"^\$ (.+)$", PAGE, re.MULTILINE)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("KVSTORE_TIMEOUT", "60")

    def run(line, exit_code=0):
        """Starts no process for a kvstore command, unless that runs a program itself."""
        program, *words = shlex.split(line)
        if program == "kvstore" and "--" not in words:
            done = command(*words)
            code, printed = done.code, done.out.decode() + done.err
        else:
            start = {"kvstore": [warm_program()], "python": [sys.executable]}
            argv = [*start.get(program, [program]), *words]
            ended = subprocess.run(argv, capture_output=True, text=True, check=False)
            code, printed = ended.returncode, ended.stdout + ended.stderr
        assert code == exit_code, f"{line}: {printed}"
        return printed

    try:
        endpoints = run(f"{up} --base-port 0").splitlines()[0]
        monkeypatch.setenv("KVSTORE_ENDPOINTS", endpoints)
        run(put)
        for idea, lines in ROWS.items():
            printed = "\n".join(
                run(line.replace("127.0.0.1:7001", endpoints), exit_code=int(idea == "CAP"))
                for line in lines
            )
            assert re.search(SHOWN[idea], printed, re.MULTILINE), f"{idea}: {printed}"
    finally:
        run(down)
