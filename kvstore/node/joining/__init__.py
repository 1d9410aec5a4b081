"""Decides which cluster a starting node belongs to, and keeps mistakes from splitting a cluster.

| data directory | the cluster | by default, the node | with `--auto-join` |
| --- | --- | --- | --- |
| is empty | does not exist | founds it, if an initial node | likewise, once all initial nodes run |
| is empty | does not list the node | joins with `--join`, or exits | joins |
| is empty | knew the node with data | rejoins with `--rejoin`, or exits | rejoins |
| has data | lists the node, or is silent | starts | starts |
| has data | is older, or never knew the node | keeps its data | keeps its data |
| has data | has removed the node | exits | sets its data aside, and joins |
| has data | has replaced them at this address | exits | sets its data aside, and rejoins |
| has data | has given its name to another address | exits | exits |
| is damaged | has other copies | sets its data aside, and rejoins | likewise |
| is damaged | may have no other copy | exits | exits |

Before the start, `auto_join.py` chooses the case, with what `discovery.py` and `callers.py` find.
`arrival.py` checks whom an empty node may ask, `admission.py` asks for a replica id, and
`cluster_checks.py` compares the settings with the cluster.

While the node runs, `founding.py`, `former_peers.py` and `superseded.py` look for a second cluster.
"""
