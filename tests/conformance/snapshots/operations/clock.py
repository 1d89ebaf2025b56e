"""The advance of the clock, which expires data in all services."""

from tests.conformance.snapshots.calls import LIFETIME_S


def advance(apis, name, number):
    apis.advance(2 * LIFETIME_S)


def read_offset(apis, name, number):
    return apis.offset_s()
