"""Operator tools of the notifications service."""
