"""Releases freed memory that the C allocator retains."""


def release_free_memory() -> None:
    """Returns free heap memory to the operating system. Takes a few milliseconds. Has no effect without glibc.

    glibc automatically trims only the top of its heap, where some small allocation is always live.
    """
    import ctypes  # Imported lazily: it costs a megabyte, and most processes never need it.

    trim = getattr(ctypes.CDLL(None), "malloc_trim", None)
    if trim is not None:
        trim(0)
