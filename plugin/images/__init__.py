"""The API with which a service declares the containers that `orrery init` replaces. See `support.py`."""
