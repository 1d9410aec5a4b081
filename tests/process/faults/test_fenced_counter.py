"""A lock without a hash tag protects keys of all partitions from its paused holders."""

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from contextlib import ExitStack, suppress

import pytest

from kvstore import Client
from tests.process.faults import fenced_counter
from tests.process.faults.fenced_counter import KEYS
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

PROCESSES, TURNS_PER_KILL = 8, 6


def start_group(running, endpoints):
    """Starts the programs in one process group."""
    programs, command = [], (sys.executable, fenced_counter.__file__, endpoints)
    for _ in range(PROCESSES):
        group = programs[0].pid if programs else 0
        program = subprocess.Popen(command, stdout=subprocess.PIPE, process_group=group)
        programs.append(running.enter_context(program))
        running.callback(program.kill)
    return programs


def have_ended(programs):
    with suppress(ProcessLookupError, PermissionError):
        os.killpg(programs[0].pid, signal.SIGCONT)
    return all(each.poll() is not None for each in programs)


@pytest.mark.parametrize("kills", [1, pytest.param(12, marks=pytest.mark.chaos)])
def test_no_acknowledged_increment_is_lost_while_holders_pause_and_nodes_die(cluster, kills):
    with Client(cluster.endpoints, timeout_s=60) as kv, ExitStack() as running:
        programs = start_group(running, cluster.endpoints)

        def await_turns(count):
            goal = int(kv.get("turns") or 0) + count
            block_until(lambda: int(kv.get("turns") or 0) >= goal, "holders have taken turns")

        for kill in range(kills):
            await_turns(TURNS_PER_KILL // 2)
            cluster.kill(victim := kv.locate(["counters", *KEYS][kill]).leader)
            await_turns(TURNS_PER_KILL // 2)
            cluster.start(victim)
        kv.put("closed", "")
        block_until(lambda: have_ended(programs), "the programs have ended")
        outcomes = [json.load(each.stdout) for each in programs]
        numbers = Counter({key: int(value) for key, value in kv.get_many(KEYS).items()})
    done, in_doubt = (
        sum((Counter(each[name]) for each in outcomes), Counter())
        for name in ("acknowledged", "in doubt")
    )
    assert done.total() >= len(KEYS)
    for key in KEYS:
        assert done[key] <= numbers[key.encode()] <= done[key] + in_doubt[key], key
