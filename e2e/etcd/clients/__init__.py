"""Runs unchanged client libraries of etcd with their default settings, each on a keyspace whose holder is killed."""
