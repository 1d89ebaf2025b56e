"""Simulator scenarios of the notifications service."""
