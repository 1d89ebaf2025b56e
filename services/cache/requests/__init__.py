"""The Redis protocol in the request pipeline (`cluster.pipeline`).

Each command that a client sends is one request. The commands that a script calls or that EXEC runs are not.

| file | contents |
|---|---|
| `descriptions.py` | the resources of a command, and the code, outcome and message of an error, without passwords |
| `protocol.py` | the operations, and the calls through which the node reports errors and denials |
| `counts.py` | the shared request metrics, which are derived from the command statistics |
| `recorder.py` | the requests of one connection while the pipeline is active, until their replies are sent |
"""
