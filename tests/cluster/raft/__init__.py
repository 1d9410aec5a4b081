"""The consensus core: tables, scenarios from the dissertation, and simulated clusters.

Scripts (`tests/cluster/raft/scripts`) are transcripts: a command such as `campaign 1` or `deliver
1->3 append`, then everything that happened. Time, messages and disks advance only on command. Each
script names the section of the Raft paper that it shows;
`tests/cluster/raft/scripting/script_runner.py` explains the commands. To accept a changed output,
run `KVSTORE_REWRITE_SCRIPTS=1 pytest tests/cluster/raft/test_scripts.py` and review the diff.

Models (`tests/cluster/raft/twins`) are the simplest possible implementations of parts of the core:
quorums, the log, progress of followers, reads and configurations. Hypothesis compares each model
with the real implementation.

The tests reach every branch of `cluster/raft` except three that are unreachable. `make coverage
TESTS=tests/cluster/raft` writes that to build/coverage/coverage.xml.
"""
