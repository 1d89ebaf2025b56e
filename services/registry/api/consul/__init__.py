"""The subset of Consul's HTTP API that clients need for registration, health reports and discovery.

`routes` lists the endpoints of `agent`, `catalog`, `health` and `status`. `query`, `fields` and `definitions` parse
requests. `reads` builds responses, `json_objects` their JSON, and `filters` applies filter expressions.
"""
