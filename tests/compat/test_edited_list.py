"""The data of every release keep their voters, even if the list was edited before the upgrade."""

import asyncio
import sys

import pytest

from kvstore.client.transport.channel import STATUS, DirectChannel, try_call_node
from kvstore.generated.kvstore.v1 import admin_pb2
from tests.compat.released import PORTS, for_each_release, ports_reserved


@pytest.mark.process
@for_each_release
async def test_a_node_that_lists_only_itself_still_needs_a_majority(release, tmp_path):
    release.unpack("cluster", tmp_path)
    address, request = f"127.0.0.1:{PORTS[0]}", admin_pb2.StatusRequest()
    flags = "--node-id=n1", f"--listen={address}", f"--initial-nodes=n1={address}", "--auth=off"
    command = sys.executable, "-m", "kvstore", "serve", f"--data-dir={tmp_path}/c/n1/data", *flags
    with ports_reserved():
        node = await asyncio.create_subprocess_exec(*command)
        try:
            while not (status := await try_call_node(DirectChannel(address), STATUS, request)):
                assert node.returncode is None
                await asyncio.sleep(0.1)
        finally:
            node.kill()
            await node.wait()
    assert [list(each.voter_ids) for each in status.replicas if not each.group_id] == [[1, 2, 3]]
