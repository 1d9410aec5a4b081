"""Which file systems the power cuts use."""

from pathlib import Path

import pytest

from kvstore.proof.chaos import power


@pytest.mark.parametrize(("module", "kinds"), [("xfs", ["ext4", "xfs"]), ("none", ["ext4"])])
def test_a_file_system_whose_module_is_not_loaded_yet_is_used(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, module: str, kinds: list[str]
) -> None:
    known = tmp_path / "filesystems"
    known.write_text("ext4\n")
    modprobe = f'test "$1" = fs-{module} && echo {module} >>"{known}"'
    for name, script in {"mkfs.ext4": "", "mkfs.xfs": "", "modprobe": modprobe}.items():
        (tmp_path / name).write_text(f"#!/bin/sh\n{script}\n")
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(power, "_KERNEL_FILE_SYSTEMS", known)
    assert power.file_systems() == kinds
