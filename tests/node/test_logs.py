"""A reader of standard error that stalls does not stall the node."""

import subprocess
import sys

PROGRAM = """
import logging, sys, structlog
from kvstore.console.printing import prepare_streams
from kvstore.server.node.logs import configure_logging

prepare_streams()
configure_logging("info", as_json=False)
for number in range(3000):
    structlog.get_logger().info("x" * 1000, number=number)
logging.error("from a library")
print("not blocked", flush=True)
sys.stdin.read()
"""
PIPES = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE)


def test_a_process_continues_and_exits_although_nobody_reads_its_log():
    with subprocess.Popen((sys.executable, "-c", PROGRAM), text=True, **PIPES) as process:
        assert process.stdout.readline() == "not blocked\n"
        process.stdin.close()
        assert process.wait(60) == 0


def test_a_reader_that_resumes_gets_whole_lines_and_the_number_of_dropped_ones():
    with subprocess.Popen((sys.executable, "-c", PROGRAM), text=True, **PIPES) as process:
        process.stdout.readline()
        kept = 0
        while "dropped" not in (line := process.stderr.readline()):
            assert line.endswith(f" number={kept}\n")
            kept += 1
        assert line.endswith(f" lines={3001 - kept}\n")
        process.stdin.close()
