"""The S3 client of `orrery backup`, `orrery restore` and `orrery objects mirror`: botocore behind an async interface.

It works with any S3-compatible store. The cluster's own processes never import it.
"""
