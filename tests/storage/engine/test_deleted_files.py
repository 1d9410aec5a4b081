"""An engine whose files were all deleted stays open, because it may hold the last copy."""

from kvstore.server.storage.engine.rocks_errors import operating_error
from kvstore.system.file_errors import Shortage

MESSAGE = "IO error: No such file or directory: While open a file for random read: 000040.sst"


def test_a_missing_table_is_fatal_only_while_the_other_files_exist(tmp_path):
    assert isinstance(operating_error(str(tmp_path), MESSAGE), Shortage)
    (tmp_path / "CURRENT").touch()
    assert isinstance(operating_error(str(tmp_path), MESSAGE), OSError)
