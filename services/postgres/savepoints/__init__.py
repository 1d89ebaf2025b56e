"""Returns a running standalone server to earlier data, without closing its connections. See `server.py`."""
