"""The comparison of kvstore and etcd under network faults that last."""
