"""A node's part in `kvstore recover`.

```
            Freeze                      Thaw
 running ───────────▶ frozen: reports ────────▶ rewrites its data ────────▶ running
          restarts    its applied logs          as the plan says
```

A file in the data directory records each transition, so a crash only repeats it. A frozen node has
no host and no peers: nothing changes its data between its report and the rewrite.
"""
