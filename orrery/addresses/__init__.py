"""The ports of a local cluster, and the addresses that the nodes of a service share."""
