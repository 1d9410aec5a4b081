"""Deterministic simulation: whole clusters in one process, in virtual time, from one seed.

Begin with `run.py`, which runs one seed. `runtime/` simulates time, disks and the network,
`faults/` injects faults, `clients/` generates load, and `checkers/` checks invariants.

A seed chooses 1 to 7 nodes and 1 to 16 partitions. The simulator replaces the interfaces in
server/node/dependencies.py, where `has_real_peers` is then false, and some seeds overwrite the
constants in limits.py.

In a simulation, half of all acknowledged writes are read back immediately by a different client,
because a stale read can be caught only for a short time.

In half of all seeds, and always with `--profile elastic`, clients also watch keys while the cluster
keeps only a short history of changes. Watchers stop at random points, and new watchers resume from
the saved cursors.

Each simulated process has its own event loop and clock, and every event is added to a hash that
identifies the run.

To test a rare situation, script it with `tests/simulation/stage.py`, and check that the test fails
without the repair. Do not pin a seed, because any change alters its run: narrow the workload until
the situation is common, and search for it with `tests/simulation/seeds.py`.

In the profiles `elastic` and `wide`, the cluster must also finish rebalancing after the faults end.
Every partition must then have all its replicas, the meta group must have 3 to 5 voters, and drained
nodes must hold nothing. If a change is still waiting, the status must say why. `wide` has enough
nodes that some pairs are not neighbors.

In the profile `thin-links`, one client writes and reads values of up to 1 MiB. Before the random
faults begin, one node suffers for 40 s from packet loss, an MTU black hole, 300 ms of delay, a
blocked route from all clients, or a power loss. After 30 s, a put and a get in every partition must
each succeed within 5 s, as in `kvstore chaos`, and the large calls must succeed too.

Some seeds have only the thin links. Then that bound holds from the start, no leader may lose its
role, and clients and nodes may send at most 1.5 times the large values that they must.

Simulated connections share their machine's bandwidth and stall as TCP does, but have no congestion
control. Clients run their real keep-alive and choice of routes; the relay is a substitute.
`tests/network` covers real TCP.
"""
