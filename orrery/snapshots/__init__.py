"""Named snapshots of a cluster, and the checkpoints that restore them. See docs/snapshots.md."""
