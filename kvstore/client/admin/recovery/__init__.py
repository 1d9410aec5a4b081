"""The client's side of `kvstore recover`, which brings back a cluster that has lost a majority.

`kvstore status` advises a recovery only on evidence from a responding node. Missing responses alone
may mean overload, and a recovery cannot be undone. A responding voter that still follows a silent
leader also rules the advice out.
"""
