"""Repairs a cluster that is in use from a backup, for `kvstore restore --missing-in`.

A repair reads, decides, and only then writes. In that order:

```
saved.py        what the backup has, and which of the cluster's keys it supersedes
ancestry.py     whether the revisions in a backup are those of this cluster's history
losses.py       the times at which a continuous backup has seen its cluster lose writes
later.py        the keys that programs have written since the recovery
plan.py         compares a backup with the cluster, and only reads
verdict.py      decides from the findings whether the backup may be used; does no I/O
keys.py         carries out a plan with conditional writes
collections.py  finds the pages of a Redis collection, and writes it whole or not at all
```
"""
