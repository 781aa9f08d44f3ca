"""Sends the same seeded random requests to etcd and to a keyspace, and compares the answers and the events."""
