"""How often a long command reports its progress."""

import pytest

from kvstore.cli import progress


def test_progress_lines_back_off_without_a_terminal(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    now_s = 0
    monkeypatch.setattr("kvstore.cli.progress.time.monotonic", lambda: now_s)
    with progress.progress(200, label="working") as advance:
        for now_s in range(200):
            advance(now_s, now_s)
    lines = capsys.readouterr().err.splitlines()
    assert lines[0] == "kvstore: working: 6 records, 3%"
    assert [int(line.split()[2]) for line in lines] == [6, 13, 27, 55, 111, 172]
