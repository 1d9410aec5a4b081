"""`kvstore chaos` finds a place for its report, also in a container."""

import os
import tempfile
from argparse import Namespace

from kvstore.cli.proof.chaos_run import _report_folder


def test_a_read_only_working_directory_gives_way_to_the_temporary_one(tmp_path, monkeypatch):
    args = Namespace(report=None, seed=7)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    assert _report_folder(args) == tmp_path / "chaos-7"
    monkeypatch.setattr(os, "access", lambda *_: False)  # root ignores a directory's mode
    assert _report_folder(args) == tmp_path / "tmp/chaos-7"
