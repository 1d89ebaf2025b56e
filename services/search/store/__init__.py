"""The documents, which are stored as records in Raft groups and are the source of every index."""
