"""The longest call during planned operations and crashes, beside etcd."""
