"""Drills: seeded disasters on real nodes, each followed to the end of its runbook, and judged.

```
test_drills.py   the seeds, and the kind of each
runbooks.py      the disasters, and the steps that docs/operate/disasters.md gives for each
repairs.py       the two ways to restore lost writes, and what each must achieve
drill.py         two sites with TLS and users, a continuous backup and a mirror
application.py   the program whose data are at stake
bank.py          its transfers across partitions, in the middle of which nodes are lost
ledger.py        what the program has had acknowledged, and when
commands.py      runs the operator's commands
procedures/      drills of a cluster's ordinary life
```

A seed fixes the application's writes and the operator's choices, but not the timing. After a
failure, the test's temporary directory has the output of every command.
"""
