"""Each command of a standby can be killed or cancelled at any of its requests, and be repeated."""

from argparse import Namespace
from collections.abc import Callable, Coroutine
from contextlib import closing
from functools import partial
from itertools import count
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from kvstore import AsyncClient, InvalidArgument, ReadOnly
from kvstore.cli.standby.overwrite import confirm_overwrite
from kvstore.cli.standby.switch_jobs import run_promote
from kvstore.client.admin.read_only import read_only_prefixes
from kvstore.codec.limits import KEY_BYTES_MAX
from kvstore.datatools.files.exporter import Exporter
from kvstore.datatools.mirror import mirror as mirror_module
from kvstore.datatools.mirror.mirror import Mirror
from kvstore.datatools.mirror.stored_increment import CHUNK_KEY_BYTES
from kvstore.datatools.mirror.switchover import Switchover
from kvstore.datatools.mirror.target import MirrorTarget
from kvstore.proof.simulation.runtime.channel import SimulatedChannel
from tests.datatools.mirror.sites import Process, Sites, numbered, two_sites

Job = Callable[[Process, bytes], Coroutine[Any, Any, object]]
STRIDE = 8
"""Each case interrupts at every eighth request that may change something."""
READS = "Get", "Status", "Scan", "Watch", "Poll", "Snapshot", "Count"


async def mirror(process: Process, prefix: bytes, *, overwrite: bool = False) -> None:
    with closing(Mirror(process.a, process.b, prefix, read_only=True)) as job:
        confirm = partial(confirm_overwrite, process.a, job.target, yes=False)
        await job.start(overwrite=overwrite, confirm=confirm)
        await job.catch_up()


async def switchover(process: Process, prefix: bytes, *, overwrite: bool = False) -> None:
    job = Switchover(process.a, process.b, prefix, process.warnings.append)
    confirm = partial(confirm_overwrite, process.a, job.mirror.target, yes=False)
    await job.run(overwrite=overwrite, confirm=confirm)


async def promote(process: Process, prefix: bytes, *, back: bool = False) -> None:
    arguments = Namespace(prefix=prefix, force=back, accept_old_fences=False)
    options = SimpleNamespace(show=lambda *_output: None)
    await run_promote(process.a if back else process.b, options, arguments)


async def nothing(_process: Process, _prefix: bytes) -> None:
    pass


async def lose_the_target(process: Process, prefix: bytes) -> None:
    """Makes B the old site of a failback: A was promoted from it, and B has a lost write."""
    with closing(Mirror(process.b, process.a, prefix, read_only=True)) as job:
        await process.b.put_many(numbered(10, prefix=prefix))
        await job.start(overwrite=True)
        await job.catch_up()
    await promote(process, prefix, back=True)
    await process.b.put(prefix + b"lost", b"v")


# Each command with what comes before it, and whether A and B are writable afterwards.
COMMANDS: dict[str, tuple[Job, Job, tuple[bool, bool]]] = {
    "mirror": (nothing, mirror, (True, False)),
    "mirror --overwrite": (lose_the_target, partial(mirror, overwrite=True), (True, False)),
    "promote": (mirror, promote, (True, True)),
    "promote --force": (switchover, partial(promote, back=True), (True, True)),
    "switchover": (mirror, switchover, (False, True)),
    "switchover --overwrite": (lose_the_target, partial(switchover, overwrite=True), (False, True)),
}


def run(sites: Sites, job: Job, prefix: bytes) -> None:
    process = sites.process()
    sites.result(process.start(job(process, prefix)))
    process.end_process()


def interrupt(sites: Sites, job: Job, prefix: bytes, request: int, how: str) -> bool:
    """Ends `job` at this request. Returns False if it has finished earlier."""
    process, call_path, sent = sites.process(), SimulatedChannel.call_path, []

    def note(channel: SimulatedChannel, path: str, *arguments: Any, **options: Any) -> Any:
        if channel in process.channels and not any(each in path for each in READS):
            sent.append(path)
        return call_path(channel, path, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(SimulatedChannel, "call_path", note)
        task = process.start(job(process, prefix))
        sites.until(lambda: len(sent) >= request or task.done())
    if has_finished := task.done():
        task.result()
    elif how == "cancelled":
        process.loop.call_soon(task.cancel)
        sites.until(task.done)
    process.end_process()
    return not has_finished


def is_writable(sites: Sites, client: AsyncClient, prefix: bytes) -> bool:
    return all(each.prefix != prefix for each in sites.run(read_only_prefixes(client)))


def interrupt_and_repeat(sites: Sites, command: str, prefix: bytes, request: int, how: str) -> bool:
    before, job, writable = COMMANDS[command]
    sites.run(sites.kv.a.put_many(numbered(10, prefix=prefix)))
    run(sites, before, prefix)
    was_interrupted = interrupt(sites, job, prefix, request, how)
    run(sites, job, prefix)
    assert not sites.differences(prefix)
    assert sites.run(sites.kv.b.count(prefix=prefix + b"0")) == 10
    assert tuple(is_writable(sites, each, prefix) for each in (sites.kv.a, sites.kv.b)) == writable
    return was_interrupted


@pytest.mark.parametrize("first", range(1, STRIDE + 1))
@pytest.mark.parametrize("command", COMMANDS)
def test_a_command_is_repeated_after_any_of_its_requests(command: str, first: int) -> None:
    with two_sites(b={"partitions": 3}) as sites:
        for request in count(first, STRIDE):
            for how in ("killed", "cancelled"):
                prefix = f"{how}/{request}/".encode()
                if not interrupt_and_repeat(sites, command, prefix, request, how):
                    return


@pytest.mark.parametrize("request_number", [12, 1000])
@pytest.mark.parametrize(
    ("partitions", "length"), [(2, 0), (300, 200), (2, 4030)], ids=["all keys", "many", "long"]
)
@pytest.mark.parametrize("command", COMMANDS)
def test_also_with_all_keys_many_partitions_or_a_long_prefix(
    command: str, partitions: int, length: int, request_number: int
) -> None:
    with two_sites(a={"partitions": partitions}, b={"partitions": partitions + 1}) as sites:
        interrupt_and_repeat(sites, command, b"p" * length, request_number, "killed")


def test_a_prefix_that_leaves_no_room_for_a_commands_own_keys_is_refused_at_once() -> None:
    longest = b"p" * (KEY_BYTES_MAX - CHUNK_KEY_BYTES)
    with two_sites() as sites:
        for job, prefix in ((mirror, longest + b"p"), (switchover, longest)):
            with pytest.raises(InvalidArgument, match="give a shorter --prefix"):
                run(sites, job, prefix)
        assert sites.contents(sites.kv.b, reserved=True) == {}
        interrupt_and_repeat(sites, "promote", longest, 2, "killed")


def test_a_switchover_ends_although_the_sources_values_cannot_hold_a_standbys_state() -> None:
    with two_sites(a={"value_bytes_max": 1024}, b={"partitions": 40}) as sites:
        process = sites.process()
        sites.result(process.start(switchover(process, b"")))
        assert "cannot be a standby" in process.warnings[-1]
        sites.run(sites.kv.a.configure(value_bytes_max=1 << 16))
        run(sites, switchover, b"")
        assert sites.state(sites.kv.a).is_former_source


def test_the_cursor_of_a_promotion_is_printed_while_a_repetition_could_still_tell_it(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with two_sites() as sites:
        run(sites, mirror, b"")
        monkeypatch.setattr(MirrorTarget, "release", Mock(side_effect=EOFError))
        with pytest.raises(EOFError):
            run(sites, promote, b"")
        assert "--cursor" in capsys.readouterr().err


def test_writable_lifts_what_an_earlier_mirror_has_made_read_only() -> None:
    with two_sites() as sites:
        sites.mirror_once(read_only=True)
        with pytest.raises(ReadOnly):
            sites.run(sites.kv.b.put("key", "v"))
        writable = sites.mirror(read_only=False)
        writable.catch_up()
        sites.run(sites.kv.b.put("key", "v"))
        with pytest.raises(InvalidArgument, match="another client has written"):
            writable.result()


@pytest.mark.parametrize(("mirrored", "exported"), [(b"", None), (b"", b"app/0"), (b"app/", None)])
def test_an_export_of_a_standby_waits_until_an_increment_is_applied(
    mirrored: bytes, exported: bytes | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(mirror_module, "TRANSACTION_KEYS", 3)
    rows: dict[bytes, bytes] = {}
    with two_sites() as sites:
        running = sites.mirror(mirrored, read_only=True)
        running.catch_up()
        sites.run(sites.kv.a.put_many(keys := numbered(20, prefix=b"app/")))
        sites.until(lambda: running.mirror.target.state.has_whole_increment)
        running.loop.pause()
        exporter = Exporter(exported, lambda key, value, _ttl_ms: rows.update({key: value}))
        export = sites.kv.start(exporter.run(sites.kv.b, requires_snapshot=True))
        sites.wait(2)
        assert not export.done()
        running.loop.resume()
        sites.result(export)
    assert rows == keys
