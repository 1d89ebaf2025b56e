"""Queues: messages are delivered under leases and deleted when acknowledged.

`queue.py` and `message_states.py` are the state machine, and `commands.py` replicates it. `service.py` adds long
polling and message bodies (`bodies.py`). `maintenance.py` runs timers and compaction, and `mover.py` moves messages
between queues. See decisions 0038 and 0095.
"""
