"""The ports of a node, their client connections, and the topology that they report."""
