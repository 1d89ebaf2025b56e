"""Client ports for protocols on a byte stream. Decision: docs/decisions/0236-stream-port.md.

| class | provides | a protocol supplies |
|---|---|---|
| `StreamPort` | listening, outages, draining and shutdown | its own connections, as SMTP does |
| `CodecPort` | also limits, ordering, backpressure and `finish` | a `Codec`, as Kafka does |
| `BasicCodec` | also buffering, `admit` and the generic faults | four methods; see docs/adding-a-service.md |
"""
