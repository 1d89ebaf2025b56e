"""Mirrors of topics in tables. The service runs `supervisor.py`, which starts `worker.py` as a child process."""
