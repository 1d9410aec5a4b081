"""One setting sizes the large buffers of a node, within the limit of its cgroup."""

from contextlib import closing
from dataclasses import astuple
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from kvstore.errors import ConfigurationError
from kvstore.server.node.settings.memory import MemoryPlan, fit_memory, memory_plan
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_sources import load_settings
from kvstore.server.storage.engine.rocks_engine import RocksEngine
from kvstore.system.cgroup import memory_limit_bytes
from tests.node.settings.test_config import VALID

MIB = 1 << 20


def settings_with(**flags: str) -> NodeSettings:
    return load_settings(VALID | flags)


def test_the_default_plan_is_the_documented_one() -> None:
    assert memory_plan(settings_with()) == MemoryPlan(
        304 * MIB,
        96 * MIB,
        64 * MIB,
        128 << 10,
        64 * MIB,
        128 * MIB,
        64 * MIB,
        80 * MIB,
        16 * MIB,
        16 * MIB,
        256 << 10,
    )


@pytest.mark.parametrize("mib", [256, 300, 512, 1024, 4096, 1 << 16])
def test_the_buffers_leave_a_third_of_the_memory_even_with_1024_partitions(mib: int) -> None:
    plan = memory_plan(settings_with(memory_bytes=f"{mib}MiB"))
    sizes = [plan.block_cache_bytes, plan.memtables_bytes, plan.header_cache_bytes]
    sizes += [plan.pending_bytes, 1024 * plan.log_cache_bytes]
    assert min(sizes) >= 16 * MIB
    assert sum(sizes) <= mib * MIB * 2 // 3


def test_all_shares_together_fit_in_the_setting_even_with_1024_partitions() -> None:
    for mib in (*range(256, 4096, 32), 1 << 16):
        plan = memory_plan(settings_with(memory_bytes=f"{mib}MiB"))
        of_other_callers_and_streams = plan.responses_bytes
        total = sum(astuple(plan)) + 1023 * plan.log_cache_bytes + of_other_callers_and_streams
        assert total - plan.unpacked_sessions <= mib * MIB, mib  # a count, not a share


def test_the_pending_write_quota_scales_with_memory_unless_it_is_set() -> None:
    assert memory_plan(settings_with(memory_bytes="512MiB")).pending_bytes == 32 * MIB
    explicit = settings_with(memory_bytes="512MiB", pending_bytes_max="64MiB")
    assert memory_plan(fit_memory(explicit, None)).pending_bytes == 64 * MIB


@pytest.mark.parametrize(
    ("flags", "requests_mib", "responses_mib"),
    [
        ({"memory_bytes": "256MiB"}, 64, 16),
        ({"memory_bytes": "4GiB"}, 256, 64),
        ({"memory_bytes": "256MiB", "value_bytes_max": "16MiB"}, 112, 64),
    ],
)
def test_request_and_response_quotas_scale_with_memory_but_fit_the_largest_message(
    flags, requests_mib, responses_mib
):
    plan = memory_plan(settings_with(**flags))
    assert (plan.requests_bytes >> 20, plan.responses_bytes >> 20) == (requests_mib, responses_mib)


def test_two_of_the_largest_batches_always_fit() -> None:
    settings = settings_with(memory_bytes="256MiB", value_bytes_max="16MiB")
    assert memory_plan(settings).pending_bytes == 2 * settings.limits.batch_bytes_max


def test_too_little_memory_is_refused_with_the_minimum_and_an_example() -> None:
    with pytest.raises(ConfigurationError, match=r"memory-bytes is 512 bytes; .* 256MiB.* 512MiB"):
        settings_with(memory_bytes="512")


@pytest.mark.parametrize(
    ("given", "limit_mib", "expected_mib", "warns"),
    [
        (None, None, 1024, False),
        (None, 8192, 1024, False),
        (None, 1024, 768, False),
        (None, 300, 256, False),
        (None, 128, 256, True),
        ("4GiB", 8192, 4096, False),
        ("4GiB", 2048, 4096, True),
    ],
)
def test_the_default_fits_the_limit_and_an_excess_is_logged(
    given: str | None, limit_mib: int | None, expected_mib: int, warns: bool
) -> None:
    settings = settings_with(memory_bytes=given) if given else settings_with()
    with capture_logs() as logs:
        fitted = fit_memory(settings, limit_mib and limit_mib * MIB)
    assert fitted.memory_bytes == expected_mib * MIB
    assert bool(logs) is warns


@pytest.mark.parametrize(
    ("cgroups", "files", "expected"),
    [
        ("0::/", {"memory.max": "1000\n"}, 1000),
        ("0::/", {"memory.max": "max\n"}, None),
        ("0::/a/b", {"a/b/memory.max": "max", "a/memory.max": "700"}, 700),
        ("0::/a/b", {"a/b/memory.max": "600", "a/memory.max": "700"}, 600),
        ("0::/a/b", {"a/b/memory.max": "600", "a/memory.high": "500"}, 500),
        ("0::/", {"memory.max": "600", "memory.high": "max"}, 600),
        ("5:cpu:/x\n4:memory:/docker/1", {"memory/memory.limit_in_bytes": "500"}, 500),
        ("4:memory:/", {"memory/memory.limit_in_bytes": "9223372036854771712"}, None),
        ("nonsense", {}, None),
        (None, {}, None),
        (
            "0::/nodes.slice/kvstore@n1.service",
            {
                "nodes.slice/memory.max": "2000",
                "nodes.slice/kvstore@n1.service/memory.max": "max",
                "nodes.slice/kvstore@n2.service/memory.max": "max",
            },
            1000,
        ),
    ],
)
def test_the_limit_is_the_lowest_of_the_cgroup_and_its_ancestors(
    tmp_path: Path, cgroups: str | None, files: dict[str, str], expected: int | None
) -> None:
    texts = {f"sys/fs/cgroup/{name}": text for name, text in files.items()}
    if cgroups is not None:
        texts["proc/self/cgroup"] = cgroups
    for name, text in texts.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert memory_limit_bytes(tmp_path) == expected


def test_the_engine_respects_its_cache_and_memtable_sizes(tmp_path: Path) -> None:
    engine = RocksEngine(str(tmp_path), block_cache_bytes=20 * MIB, memtables_bytes=24 * MIB)
    with closing(engine):
        assert engine.int_property("block-cache-capacity") == 20 * MIB
        for number in range(30):
            batch = engine.new_batch()
            batch.put(b"%d" % number, bytes(100_000))
            engine.write(batch)
        assert engine.int_property("cur-size-active-mem-table") < 2 * MIB
