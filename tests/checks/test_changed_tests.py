"""`make test-changed` selects the tests of what has changed."""

from pathlib import Path

import pytest

from tests.support.checkouts import commit, write
from tools.changed_tests import main, select
from tools.changes import changed_since, git


@pytest.mark.parametrize(
    ("changed", "tests"),
    [
        ("kvstore/gateways/redis/commands/strings.py", "tests/redis"),
        ("kvstore/gateways/redis/commands/strings.py tests/redis/test_strings.py", "tests/redis"),
        ("cluster/raft/gone.py docs/use/redis.md", "tests/cluster tests/docs"),
        ("tests/redis/test_strings.py tests/redis/test_deleted.py", "tests/redis/test_strings.py"),
        ("kvstore/datatools/mirror/state.py", "tests/datatools"),
        ("kvstore/datatools/files/importer.py", "tests/cli/files"),
        ("tests/redis/conftest.py", "tests/redis"),
        ("kvstore/errors.py kvstore/gateways/redis/table.py", "tests"),
        ("kvstore/operations/operation.py", "tests"),
        ("tests/support/solo_time.py", "tests"),
        ("tests/conftest.py", "tests"),
        ("proto/kvstore/v1/kv.proto kvstore/generated/kvstore/v1/kv_pb2.py", "tests/compat"),
        ("LICENSE", ""),
    ],
)
def test_changed_files_select_their_tests(changed: str, tests: str) -> None:
    assert select(changed.split()) == tests.split()


def test_changes_count_from_the_fork_whether_committed_or_not(tmp_path: Path) -> None:
    write(tmp_path, {name: name for name in ("same", "edited", "moved")} | {".gitignore": "*.log"})
    commit(tmp_path)
    git(tmp_path, "checkout", "-b", "base")
    write(tmp_path, {"only in base": ""})
    commit(tmp_path)
    git(tmp_path, "checkout", "-b", "work", "HEAD~")
    git(tmp_path, "mv", "moved", "renamed")
    commit(tmp_path)
    write(tmp_path, {"edited": "", "new file": "", "ignored.log": ""})
    assert changed_since(tmp_path, "base") == {"edited", "moved", "renamed", "new file"}


def test_an_unknown_base_is_an_error(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["no-such-commit"]) == 2
    assert "no-such-commit" in capsys.readouterr().err
