"""Table access with pyiceberg and pyarrow, for the mirror worker and `orrery tables`.

The service imports only `connection.py`. The other modules need the `tables` extra, and they block.
"""
