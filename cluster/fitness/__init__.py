"""Decides whether a node is fit to lead, and how an unfit node gives up its leaderships.

A node is unfit if its disk is full or stuck (stuck_disk.py), or if the node is *slow*. A node is
slow only by comparison with its peers, so a cluster that is slow as a whole has no unfit node. Each
cause has its own measurement, once per *period*, the minimum election timeout:

| cause | a period is bad if | confirmed by | module |
| --- | --- | --- | --- |
| links | a rival reaches a majority over much better links | 4 bad periods of 4 | bad_links.py |
| disk | syncs take over 100 ms, and three times the peers' | 6 of 8 | slow_disk.py |
| CPU | ticks are late, although the peers get more CPU time | 6 of 8 | slow_cpu.py |

The rest is the same for all causes:

| step | rule | module |
| --- | --- | --- |
| confirm | a period without evidence counts neither way | verdict.py |
| hand over | to the fit voters, if a majority can vote in time | successors.py, handover.py |
| return | after 50 good periods; twice as many after each relapse, up to 400 | verdict.py |

An unfit node still votes, and leads if no other node can. A node that stores entries faster than it
applies them is not unfit, but does not count as caught up (backlog.py).

Idle disks are tested only on demand, by `ok-to-stop`, or while they count as slow, so healthy ones
can sleep. No node tests its CPU, which would use up the very credits that it lacks.
"""
