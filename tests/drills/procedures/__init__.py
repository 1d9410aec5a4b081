"""Drills of a cluster's ordinary life: the manual's procedures, with an operator's slips.

```
test_procedures.py   the drills; tests/compat has those of upgrades and downgrades
plan.py              the procedures and slips that a seed draws
membership.py        growing, draining and removing, and new disks, machines and addresses
maintenance.py       restarts, other settings, new certificates, upgrades and downgrades
fleet.py             the cluster, the operator's common steps, and the judge
machine.py           one machine, with the settings of deploy/systemd/kvstore.toml
writer.py            the program whose writes are at stake
```

The procedures of a drill run one after another on the same cluster, so that each meets what the
earlier ones have left behind. No acknowledged write may be lost, each claim of success must be true
of the cluster map, a node that waits or exits must name the cause, and the cluster must end
healthy.
"""
