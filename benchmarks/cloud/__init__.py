"""kvstore and etcd with the delays of a cloud: slow reads, slow syncs and distant peers."""
