"""The Raft consensus core: one replica of one group, without I/O.

Start with messages.py. The host drives `Raft` (core.py), which returns work to do as `Ready`
bundles (ready.py) and reads the log through `LogStorage` (storage.py). Section numbers such as
(4.3) refer to Ongaro's dissertation, "Consensus: Bridging Theory and Practice". The roles and the
parts of a leader are in role/. Imports go one way:

```
core → view → status, transitions → voter, follower, candidate, leader → state
leader → replication, membership, transfer, read_service → progress, state
read_service → reads;  candidate, leader, membership, read_service → quorum
state → log → storage, configurations;  state, config, read_service → lease
reads → ready → messages → snapshot → configuration
```
"""
