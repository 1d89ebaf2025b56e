"""A service's part of a backup and of a restore. The repository and the commands are in `orrery/backup/`."""
