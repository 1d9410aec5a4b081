"""Routes operations to the leaders of their partitions, batches them, and settles the results.

Begin with `dispatcher`. It adds each operation to a batch, or *section* (`sections`,
`read_sections`), in the queue of its partition (`outbox`, `write_queue`). A send queue (`lane`)
takes the sections to the node that `routing` chooses. Each lane owns a handler that completes or
retries them (`responses`), and one that deals with slow calls (`hedging`). `core` holds a client's
shared state.

The states of an operation:

```
              the lane sends                    a result, or a final error
   ──▶ queued ───────────────▶ in flight ─────────────────────────────────▶ done
       ▲ ▲ ▲                    │  │  │ ╰─ slow: a hedge is in flight too, or a copy is
       │ │ ╰──── redirected ────╯  │  │    queued for a new leader
       │ ╰─ parked ◀─── failed ────╯  │
       ╰─── paused ◀─ key is locked ──╯
```

A parked queue waits for its backoff, and a paused write for a transaction to unlock its key. The
deadline ends an operation in any state. A write then has an unknown outcome if it is in flight, or
if an earlier attempt got no response.
"""
