"""The parts of a SQL proxy that do not depend on the server: the relay, its requests and the statement scanner."""
