"""The limit of a backward seek by time, which the broker applies and the console reports."""

LATE_OFFSETS_MAX = 10_000
"""The offsets after a partition's first later record that are searched for records at or before the time.

Producers set the timestamps, so they can be out of order. The log indexes only the greatest timestamps, so finding
every late record would read the whole rest of the partition.
"""
