"""Operator tools of the tables service."""
