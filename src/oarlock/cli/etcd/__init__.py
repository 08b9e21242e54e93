"""The commands that run the etcd server, and those that call it as etcdctl does."""
