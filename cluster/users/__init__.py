"""The user store that all services share, and the authorization check. See docs/users.md.

`changes.py` edits the records of `records.py`, and `store.py` commits them to kv's system group. Each process keeps a
copy (`replica.py`), from which `access.py` authenticates clients. `cluster/pipeline/` applies the check to requests.
A process without users imports only `config.py`, `tokens.py` and `sessions.py`.
"""
