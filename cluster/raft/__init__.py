"""The Raft consensus core: one replica of one group, without I/O.

Start with messages.py. The host drives `Raft` (core.py), which returns work to do as `Ready`
bundles (ready.py) and reads the log through `LogStorage` (storage.py). Section numbers such as
(4.3) refer to Ongaro's dissertation, "Consensus: Bridging Theory and Practice". The roles and the
parts of a leader are in role/.

**An election**, among the replicas A, B and C:

1. The host calls `Raft.tick`. A has heard from no leader, and its `ElectionTimer` (state.py)
   expires.
2. A asks for pre-votes (role/transitions.py, role/candidate.py). B grants one if it has lost the
   leader too, and A's log is at least as new as its own (role/voter.py). Nothing is stored yet, so
   a replica that is cut off disturbs no other.
3. With a majority (quorum.py), A enters the next term and votes for itself. The next `Ready` has
   that vote in `hard_state`, and the requests for votes in `messages_after_persist`.
4. B's host passes the request to `Raft.step`. B persists its vote before it responds, so even a
   crash cannot make it vote twice in one term.
5. A now leads (role/leader.py), and appends an empty entry. Once that entry commits, so have all
   entries of earlier terms.

**A write**, at the leader A:

1. `Raft.propose` appends an entry to the log in memory (log.py).
2. The next `Ready` has the entry for A's disk, and an `AppendRequest` for each follower
   (role/replication.py). The host writes and sends at the same time.
3. B accepts the entry if its log matches A's up to there (role/follower.py), and responds once the
   entry is on its disk. Otherwise A goes back to where the logs match (progress.py), or sends a
   snapshot (snapshot.py).
4. A commits the entry when a majority has it, and its own host has called `Raft.on_persisted`.
5. A later `Ready` lists the entry in `committed`. The host applies it, responds to the client, and
   calls `Raft.on_applied`. The followers learn the commit index from A's next message.

**A read** adds no entry. The leader notes its commit index, and a majority confirms that it still
leads (role/read_service.py, reads.py), unless it has a lease (lease.py).

Imports go one way:

```
core → status, transitions → voter, follower, candidate, leader → state
leader → replication, membership, transfer, read_service → progress, state
read_service → reads;  candidate, leader, membership, read_service → quorum
state → log → storage, configurations;  state, config, read_service → lease
reads → ready → messages → snapshot → configuration
```
"""
