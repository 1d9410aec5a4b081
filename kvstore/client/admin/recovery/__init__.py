"""The client's side of `kvstore recover`, which brings back a cluster that has lost a majority."""
