"""The fault `slow-reads`: real nodes wait for their table files, however few keys they have."""

import asyncio
import os
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.chaos.slow_reads import SlowDisks
from kvstore.proof.chaos.target import ClusterPart
from tests.support.slow_disks import needs_slow_reads

pytestmark = needs_slow_reads

READ = "import os, sys; assert os.pread(os.open(sys.argv[1], os.O_RDONLY), 2, 1) == b'bc'"


def test_only_reads_of_table_files_wait_and_only_while_a_delay_is_set(tmp_path: Path) -> None:
    with SlowDisks() as disks:
        disk = disks.of("n1")

        def waits_after_reading(name: str) -> int:
            (tmp_path / name).write_bytes(b"abcd")
            command = (sys.executable, "-S", "-c", READ, tmp_path / name)
            subprocess.run(command, env=os.environ | disks.environment("n1"), check=True)
            return disk.read().number

        assert waits_after_reading("1.sst") == 0
        disk.set(0.02)
        assert waits_after_reading("1.log") == 0
        assert waits_after_reading("1.sst") == 1
        assert disk.read().waited_s >= 0.02
        disk.set(0)
        assert waits_after_reading("1.sst") == 1


@pytest.mark.process
async def test_a_node_with_one_key_keeps_reading_from_its_slow_disk(tmp_path: Path) -> None:
    target = LocalTarget(nodes=1, partitions=1)
    try:
        await target.open(frozenset({ClusterPart.DISK_SPEED}), tmp_path / "cluster")
        await target.delay_reads("n1", 0.001)
        disk = target._slow_disks.of("n1")
        async with asyncio.timeout(60), target.client(timeout_s=30) as client:
            count = 0
            while disk.read().number < 30:
                count += 1
                assert await client.increment("counter") == count
                await asyncio.sleep(0.05)
    finally:
        await target.close()
    assert not disk.path.exists()


def test_ctrl_c_does_not_reach_the_compiler(tmp_path: Path, monkeypatch) -> None:
    """A terminal sends Ctrl-C to its foreground process group."""
    compiler, group = tmp_path / "cc", tmp_path / "group"
    compiler.write_text(
        f"#!{sys.executable} -S\nimport os\nopen({str(group)!r}, 'w').write(str(os.getpgrp()))\n"
    )
    compiler.chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    with SlowDisks():
        assert int(group.read_text()) != os.getpgrp()
