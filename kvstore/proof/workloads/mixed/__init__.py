"""The mixed workload: all features on the same few keys. Start at workload.py.

A run of the mixed workload goes through phases. Each phase enables a random subset of the features
and picks a few hot keys, because rare pairs of features collide more often in small subsets. The
judge requires the change stream of the keys to explain every result. A snapshot or a backup must
show all partitions at the same moment.

`kvstore simulate` prints how many pairs of features met, and `--output json` has the count for each
pair. These profiles use the workload, or parts of it:

- `mixed`: the mixed workload under all faults, while partitions move and settings change.
- `snapshots`: the mixed workload with snapshots and backups in every phase, which must also show
  the right total of a set of bank accounts.
- `overload`: the mixed workload while work takes virtual time, and a flood of calls overloads the
  nodes.
- `slow-reads`: the mixed workload on slow disks: any key may miss the cache, any page may end
  early, and some reads outlast an election or a move.
- `thin-links`: the mixed workload at 10 or 50 Mbit/s, beside large values and a fault that lasts.
- `upgrade`: the mixed workload while the cluster is upgraded from an earlier feature level.
- `coordination`: elections and registrations under faults; both must be back within two TTLs.
- `progress`: the progress checks, without faults.

The profile `progress` tests for starvation. Twelve concurrent tasks keep one key busy with one kind
of call, most often with transactions that only read the key. Meanwhile, a put and scans of every
kind must succeed within a second, and a key must expire within a second after its TTL. These limits
need a healthy cluster and idle CPUs, so only the simulation checks them.
"""

from kvstore.proof.workloads.mixed.workload import MixedWorkload

__all__ = ["MixedWorkload"]
