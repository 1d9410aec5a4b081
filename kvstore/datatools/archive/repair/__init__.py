"""Repairs a cluster that is in use from a backup, for `kvstore restore --missing-in`.

```
keys.py         decides which keys to add, overwrite and delete
saved.py        what the backup has, and how its time relates to the cluster's recovery
collections.py  writes a Redis collection whole, or not at all
later.py        the keys that programs have written since the recovery
losses.py       the times at which a continuous backup has seen its cluster lose writes
```
"""
