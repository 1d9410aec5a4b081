"""The Raft logs of a node's replicas, and the pipeline that syncs them to the commit log."""
