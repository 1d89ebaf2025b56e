"""Limits the nesting of JSON text.

A parser's own limit depends on the depth of its caller's stack, so text that was accepted once can fail later. The
decoded value does not show the nesting either, because it omits unknown fields and the earlier of duplicate keys.
"""

from array import array
from itertools import accumulate

_STEPS = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_OTHER_BYTES = bytes(each for each in range(256) if each not in b'[{]}"')
_SLICE_BYTES = 1 << 16
"""Other threads can run between slices."""


def exceeds_depth(data: bytes, depth_max: int) -> bool:
    """Returns whether arrays and objects are nested more than `depth_max` levels deep. It accepts invalid JSON."""
    if data.count(b"{") + data.count(b"[") <= depth_max:
        return False
    marks = data.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_STEPS, _OTHER_BYTES)
    depth = in_string = 0
    for start in range(0, len(marks), _SLICE_BYTES):
        parts = marks[start : start + _SLICE_BYTES].split(b'"')
        depths = [*accumulate(array("b", b"".join(parts[in_string::2])), initial=depth)]
        if max(depths) > depth_max:
            return True
        depth = depths[-1]
        in_string = (in_string + len(parts) - 1) % 2
    return False
