"""The simulator scenarios, workload and checker of the notifications service."""
