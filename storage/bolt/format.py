"""Structures and constants of the bbolt format, which the package docstring describes."""

from struct import Struct

PAGE = Struct("<QHHI")
LEAF_ELEMENT = Struct("<IIII")
BRANCH_ELEMENT = Struct("<IIQ")
BUCKET = Struct("<QQ")
META = Struct("<IIIIQQQQQ")
CHECKSUM = Struct("<Q")
BRANCH = 0x01
LEAF = 0x02
META_PAGE = 0x04
FREE_LIST = 0x10
IS_BUCKET = 1
MAGIC = 0xED0CDAED
VERSION = 2
_FNV_OFFSET = 0xCBF29CE484222325
_FNV_PRIME = 0x100000001B3


def checksum(meta: bytes) -> int:
    """Returns the 64-bit FNV-1a hash."""
    value = _FNV_OFFSET
    for byte in meta:
        value = (value ^ byte) * _FNV_PRIME & 0xFFFFFFFFFFFFFFFF
    return value
