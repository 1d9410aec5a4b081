"""A script that loops, exhausts memory or tries to access files fails only its own call."""

import asyncio
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.gateways.redis.scripting import limits
from kvstore.gateways.redis.server.gateway import RedisGateway
from tests.redis.server.conftest import Peer

pytestmark = pytest.mark.process

STOPPED = "-ERR the script was stopped, and has no effect: "
HOARD = "function() local s = 'x' while true do s = s .. s end end"
ENDLESS_LOOP = "while true do end"


async def stop_reason(peer: Peer, script: str) -> str:
    """Returns the reason, after checking that the script has left no trace."""
    reply = await peer("EVAL", f"redis.call('set', 'trace', 1) {script}", 0)
    assert await peer("GET trace") is None
    assert reply.startswith(STOPPED)
    return reply.removeprefix(STOPPED)


@pytest.fixture
def without_time_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "CPU_S_MAX", 90)
    monkeypatch.setattr(limits, "ELAPSED_S_MAX", 90)


@pytest.mark.parametrize(
    "script",
    [
        f"while true do pcall(function() {ENDLESS_LOOP} end) end",
        "string.find(('a'):rep(100), ('a*'):rep(20) .. 'b')",
    ],
)
async def test_cpu_time_is_limited(
    peer: Peer, script: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "CPU_S_MAX", 0.2)
    assert await stop_reason(peer, script) == "it has used its 0.2 s of CPU time"
    assert await peer("EVAL", "return 1", 0) == 1


async def test_commands_do_not_use_up_the_cpu_time(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "CPU_S_MAX", 0.1)
    assert await peer("EVAL", "for i = 1, 5000 do redis.call('ping') end return 1", 0) == 1


async def test_the_duration_is_limited(peer: Peer, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(limits, "ELAPSED_S_MAX", 0.3)
    script = "while true do redis.call('dbsize') end"
    assert await stop_reason(peer, script) == "it has run for 0.3 s"


@pytest.mark.usefixtures("without_time_limits")
@pytest.mark.parametrize(
    "script",
    [
        "local s = 'x' while true do s = s .. s end",
        "local t, s = {}, ('x'):rep(2^20) for i = 1, 1e9 do t[i] = cmsgpack.pack(s, i) end",
        f"coroutine.wrap({HOARD})()",
        f"coroutine.resume(coroutine.create({HOARD}))",
        f"pcall({HOARD})",
        f"xpcall(coroutine.wrap({HOARD}), function() return 'hidden' end)",
        f"xpcall(function() pcall({HOARD}) end, function() return 'hidden' end)",
    ],
)
async def test_memory_is_limited(peer: Peer, script: str) -> None:
    assert await stop_reason(peer, script) == "it needs more than 64 MiB of memory"
    assert await peer("EVAL", "return 1", 0) == 1


async def test_the_bytes_that_a_script_writes_are_limited(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WRITTEN_BYTES_MAX", 4 << 20)
    script = "for i = 1, 1e9 do redis.call('setrange', i, 1000000, 'x') end"
    assert await stop_reason(peer, script) == "it has written 4 MiB"


@pytest.mark.usefixtures("without_time_limits")
async def test_other_clients_are_served_until_script_kill_stops_a_loop(
    gateway: RedisGateway, peer: Peer
) -> None:
    looping = Peer(gateway)
    assert await peer("SCRIPT KILL") == "-NOTBUSY No scripts in execution right now."
    looping.send("EVAL", f"redis.call('set', 'k', 'lost') {ENDLESS_LOOP}", 0)
    assert await peer("EVAL", "return redis.call('incr', 'k')", 0) == 1
    assert looping.replies.empty()
    while await peer("SCRIPT KILL") != "OK":
        await asyncio.sleep(0.02)
    assert await looping.reply() == "-ERR Script killed by user with SCRIPT KILL..."
    assert await peer("GET k") == b"1"


@pytest.mark.usefixtures("without_time_limits")
async def test_a_script_waits_until_a_worker_becomes_free(
    gateway: RedisGateway, peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "WORKERS_PER_USER_MAX", 1)
    monkeypatch.setattr(limits, "WAIT_S_MAX", 0.01)
    other, killer = Peer(gateway), Peer(gateway)
    peer.send("EVAL", ENDLESS_LOOP, 0)
    await asyncio.sleep(0.1)
    other.send("EVAL", "return 7", 0)
    assert await other.received() == []
    while await killer("SCRIPT KILL") != "OK":
        await asyncio.sleep(0.02)
    assert await other.reply() == 7


async def test_scripts_reach_neither_files_nor_python(peer: Peer, tmp_path: Path) -> None:
    file = tmp_path / "secret.lua"
    file.write_text("return 'secret'")
    uses = ["io.open(ARGV[1], 'w')", "os.remove(ARGV[1])", "dofile(ARGV[1])", "loadfile(ARGV[1])"]
    uses += ["require(ARGV[1])", "package.path", "debug.getregistry()", "python.eval", "load()"]
    for use in uses:
        assert "nonexistent global variable" in await peer("EVAL", f"return {use}", 0, file)
    assert file.read_text() == "return 'secret'"
    assert await peer("EVAL", "return {next(getfenv(0)), next(getfenv(pcall))}", 0) == []
    errors = "return type(select(2, pcall(bit.tobit))), type(select(2, pcall(cjson.decode, {})))"
    assert await peer("EVAL", "return {(function() " + errors + " end)()}", 0) == [b"string"] * 2


async def test_unusual_input_of_cmsgpack_stays_inside_lua(peer: Peer) -> None:
    timestamp, nan_as_key = b"\xd6\xff\0\0\0\7", b"\x81\xca\x7f\xc0\0\0\1"
    assert await peer("EVAL", "return cmsgpack.unpack(ARGV[1])", 0, timestamp) == 7
    assert "table index is" in await peer("EVAL", "cmsgpack.unpack(ARGV[1])", 0, nan_as_key)


async def test_bytecode_is_refused(peer: Peer) -> None:
    dump = "string.dump(function() return 1 end)"
    assert await peer("EVAL", f"return loadstring({dump}) == nil", 0) == 1
    bytecode = await peer("EVAL", f"return {dump}", 0)
    assert "binary chunks are not allowed" in await peer("EVAL", bytecode, 0)


async def test_a_script_leaves_no_lua_state_for_the_next(peer: Peer) -> None:
    await peer("EVAL", "rawset(redis, 'call', 1) string.len = nil cjson.encode_max_depth(1)", 0)
    script = "return {redis.call('echo', 'a'), ('abc'):len(), cjson.encode({{1}})}"
    assert await peer("EVAL", script, 0) == [b"a", 3, b"[[1]]"]


async def test_a_reply_that_contains_itself_ends_in_an_error(peer: Peer) -> None:
    reply = await peer("EVAL", "local t = {} t[1] = t return t", 0)
    while isinstance(reply, list):
        (reply,) = reply
    assert reply == "-ERR reached lua stack limit"


CONFINED = """
import socket, sys
from kvstore.gateways.redis.scripting.worker.__main__ import confine
confine()
for attempt in (lambda: open(sys.argv[1]), socket.socket, lambda: bytearray(1 << 30)):
    try:
        attempt()
    except (OSError, MemoryError):
        print("refused")
"""


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits the address space")
def test_the_worker_itself_gets_no_file_no_socket_and_little_memory(tmp_path: Path) -> None:
    (tmp_path / "file").touch()
    output = subprocess.check_output([sys.executable, "-c", CONFINED, tmp_path / "file"])
    assert output.split() == [b"refused"] * 3
