"""Measures the process's memory, and releases freed memory that the C allocator retains."""

import resource
import sys


def peak_rss_bytes() -> int:
    """Returns the peak RSS of the process."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    return peak if sys.platform == "darwin" else peak << 10


def resident_bytes() -> int:
    """Returns the current RSS of the process, or the peak RSS if that is unavailable."""
    try:
        with open("/proc/self/statm", "rb") as kernel:  # noqa: PTH123  # Not a disk file.
            return int(kernel.read().split()[1]) * resource.getpagesize()
    except OSError:
        return peak_rss_bytes()


def release_free_memory() -> None:
    """Returns free heap memory to the operating system. Takes a few milliseconds. Has no effect without glibc.

    glibc automatically trims only the top of its heap, where some small allocation is always live.
    """
    import ctypes  # Imported lazily: it costs a megabyte, and most processes never need it.

    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)
