"""A node notices that an anonymous volume hides the user's. `tests/docker` tries a real engine."""

import pytest

from kvstore.errors import ConfigurationError
from kvstore.server.node.datadir.hidden_volume import check_for_hidden_volume

ANONYMOUS = f"/var/lib/docker/volumes/{'5e' * 32}/_data"
OF_CONTAINERD = f"/var/lib/containerd/cri/containers/{'0a' * 32}/volumes/{'5e' * 32}"
NAMED = "/var/lib/docker/volumes/shop/_data"


@pytest.fixture
def check(tmp_path):
    """Checks `my disk/data`, given what is mounted there (`inner`) and at `my disk` (`outer`)."""

    def run(outer, inner, options="rw", kind="ext4", subfolder=""):
        lines = ["1 0 0:1 / / rw - overlay overlay rw\n"]
        if outer:
            lines += [f"2 1 8:1 {outer} {tmp_path}/my\\040disk {options} - {kind} /dev/a rw\n"]
        lines += [f"3 2 8:1 {inner} {tmp_path}/my\\040disk/data rw master:1 - ext4 /dev/a rw\n"]
        (tmp_path / "mountinfo").write_text("".join(lines))
        folder = tmp_path / "my disk/data" / subfolder
        return check_for_hidden_volume(folder, tmp_path / "mountinfo")

    return run


@pytest.mark.parametrize("subfolder", ["", "more-1"])
@pytest.mark.parametrize(
    ("outer", "inner"), [(NAMED, ANONYMOUS), ("/srv/shop", ANONYMOUS), ("/", OF_CONTAINERD)]
)
def test_a_node_does_not_start_empty_inside_the_users_volume(check, outer, inner, subfolder):
    with pytest.raises(ConfigurationError, match=r"set KVSTORE_DATA_DIR=.*/my disk/node$"):
        check(outer, inner, subfolder=subfolder)


@pytest.mark.parametrize("name", ["IDENTITY", "log"])
def test_a_node_that_has_data_there_starts_with_a_warning(check, tmp_path, name):
    (tmp_path / "my disk/data" / name).mkdir(parents=True)
    assert "before you remove this container, stop it, copy" in check(NAMED, ANONYMOUS)


@pytest.mark.parametrize(
    "layout",
    [
        (None, ANONYMOUS),
        (None, NAMED),
        ("/srv/shop", NAMED),
        (ANONYMOUS, ANONYMOUS),
        (NAMED, ANONYMOUS, "ro"),
        ("/", ANONYMOUS, "rw", "tmpfs"),
    ],
)
def test_other_layouts_hide_nothing(check, layout):
    assert check(*layout) is None


def test_a_system_without_a_mount_table_hides_nothing(tmp_path):
    assert check_for_hidden_volume(tmp_path, tmp_path / "absent") is None
