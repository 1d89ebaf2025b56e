"""System calls that some operating systems or Python builds lack, each with a fallback.

Every function tests for the feature and not for the platform: conda's Python for Linux is built against old system
headers and lacks several Linux calls, and sandboxes reject calls that Python has.
"""

import errno
import fcntl
import mmap
import os
import resource
import signal
import socket
import sys
from collections.abc import Callable, Sequence
from contextlib import suppress

CACHE_PROBE_BYTES = 128 << 10
"""The distance between the bytes that `is_in_page_cache` samples. It is less than the smallest direct write, which
leaves only its first and last page in the cache.
"""
_NOT_SUPPORTED = frozenset({errno.EINVAL, errno.ENOTSUP, errno.ENOTTY})
_LINUX_TCP_NOTSENT_LOWAT = 25
"""The Linux TCP_NOTSENT_LOWAT option number (since 3.12), for Python builds that lack the constant."""
_OPEN_FILES_FALLBACK = 10_240
"""The soft open-file limit to use if a higher one is rejected, as macOS may do above OPEN_MAX."""

_is_fsync_disabled = False

NOT_OWNER = 0o077
"""The permission bits of a file's group and of others."""


def disable_fsync() -> None:
    """Turns off syncs in this process and its forks, like PostgreSQL's `fsync = off`. Only test clusters use it.

    Written data still survives the death of a process, but not a crash of the machine.
    """
    global _is_fsync_disabled
    _is_fsync_disabled = True


def is_fsync_disabled() -> bool:
    """Returns whether `disable_fsync` was called."""
    return _is_fsync_disabled


def sync_file(descriptor: int) -> None:
    """Makes the data and metadata of a file or directory durable. Raises OSError."""
    if _is_fsync_disabled:
        return
    # On macOS, fsync leaves the data in the drive's volatile cache.
    full_sync = getattr(fcntl, "F_FULLFSYNC", None)
    if full_sync is not None:
        try:
            fcntl.fcntl(descriptor, full_sync)
        except OSError as error:
            if error.errno not in _NOT_SUPPORTED:  # Network file systems support only fsync.
                raise
        else:
            return
    os.fsync(descriptor)


def sync_directory(path: str | os.PathLike[str]) -> None:
    """Makes a directory's entries durable. Raises OSError."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY)
    try:
        sync_file(descriptor)
    finally:
        os.close(descriptor)


def sync_data(descriptor: int) -> None:
    """Makes a file's data and size durable, but not necessarily its timestamps. Raises OSError."""
    if _is_fsync_disabled:
        return
    if hasattr(os, "fdatasync") and not hasattr(fcntl, "F_FULLFSYNC"):
        os.fdatasync(descriptor)
    else:
        sync_file(descriptor)


def write_vectored(descriptor: int, parts: Sequence[bytes], offset: int) -> int:
    """Writes `parts` at `offset` in one call, and returns the number of bytes written. Raises OSError."""
    if hasattr(os, "pwritev"):
        return os.pwritev(descriptor, parts, offset)
    return os.pwrite(descriptor, b"".join(parts), offset)


def is_in_page_cache(descriptor: int, length: int, offset: int) -> bool:
    """Returns True if samples of a range can be read without disk I/O; False if not, or if unknown."""
    no_wait = getattr(os, "RWF_NOWAIT", None)
    if no_wait is None:
        return False
    probe = bytearray(1)
    last = offset + length - 1
    try:
        for position in (*range(offset, last, CACHE_PROBE_BYTES), last):
            os.preadv(descriptor, [probe], position, no_wait)
    except (OSError, AttributeError, NotImplementedError):
        return False
    return True


def reopen_for_direct_writes(descriptor: int) -> int | None:
    """Returns a new descriptor of the same file whose writes bypass the page cache, or None if that is unsupported."""
    direct = getattr(os, "O_DIRECT", None)
    # Without syncs, no write should wait for the device.
    if direct is None or _is_fsync_disabled:
        return None
    try:
        return os.open(f"/proc/self/fd/{descriptor}", os.O_WRONLY | os.O_CLOEXEC | direct)
    except OSError:
        return None


def allocate_aligned_buffer(size: int) -> memoryview:
    """Returns a page-aligned buffer, in huge pages if possible, which a device transfers in fewer requests."""
    memory = mmap.mmap(-1, size, flags=mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS)
    if hasattr(mmap, "MADV_HUGEPAGE"):
        with suppress(OSError):
            memory.madvise(mmap.MADV_HUGEPAGE)
    return memoryview(memory)


def may_be_open_elsewhere(descriptor: int) -> bool:
    """Returns whether another descriptor may have the file open, which it tests by requesting a write lease."""
    try:
        # The holder of a lease gets a signal when the file is opened, for example through another hard link. The
        # default, SIGIO, ends the process, whereas SIGURG is ignored.
        fcntl.fcntl(descriptor, fcntl.F_SETSIG, signal.SIGURG)
        fcntl.fcntl(descriptor, fcntl.F_SETLEASE, fcntl.F_WRLCK)
    except (AttributeError, OSError):
        return True
    return False


def limit_unsent_bytes(set_option: Callable[[int, int, int], None], bytes_max: int) -> None:
    """Limits the unsent bytes that the kernel buffers for a socket, if it can. `set_option` is its `setsockopt`."""
    fallback = _LINUX_TCP_NOTSENT_LOWAT if sys.platform == "linux" else None
    option = getattr(socket, "TCP_NOTSENT_LOWAT", fallback)
    if option is not None:
        with suppress(OSError):
            set_option(socket.IPPROTO_TCP, option, bytes_max)


def linux_tcp_info(get_option: Callable[[int, int, int], bytes], size: int) -> bytes:
    """Returns up to `size` bytes of `struct tcp_info`, or b"" if unavailable. `get_option` is `getsockopt`."""
    option = getattr(socket, "TCP_INFO", None)
    if option is None or sys.platform != "linux":  # The BSDs have the option, with another layout.
        return b""
    try:
        return get_option(socket.IPPROTO_TCP, option, size)
    except OSError:
        return b""


def signal_process(pid: int, number: signal.Signals, is_intended: Callable[[], bool]) -> bool:
    """Signals process `pid` if `is_intended()` confirms its identity. Returns whether the signal was sent.

    A pidfd, where available, prevents the process id from being reused between the check and the signal.
    """
    descriptor = None
    try:
        if hasattr(os, "pidfd_open") and hasattr(signal, "pidfd_send_signal"):
            with suppress(OSError):  # Linux before 5.3, a seccomp filter, or a process that has exited.
                descriptor = os.pidfd_open(pid)
        if not is_intended():
            return False
        if descriptor is None:
            os.kill(pid, number)
        else:
            signal.pidfd_send_signal(descriptor, number)
    except ProcessLookupError:
        return False
    finally:
        if descriptor is not None:
            os.close(descriptor)
    return True


def close_descriptors_from(first: int) -> None:
    """Closes all file descriptors from `first` on.

    A Python built without close_range(2) closes each number in turn, and containers can allow a billion descriptors.
    """
    try:
        end = max(map(int, os.listdir("/proc/self/fd"))) + 1
    except OSError:
        end = os.sysconf("SC_OPEN_MAX")
    os.closerange(first, end)


def raise_open_file_limit() -> None:
    """Raises the process's soft limit of open files as far as the system allows."""
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    for limit in (hard, max(soft, _OPEN_FILES_FALLBACK)):
        with suppress(ValueError, OSError):
            resource.setrlimit(resource.RLIMIT_NOFILE, (limit, hard))
            return


def limit_process(cpu_s_max: int, memory_bytes_max: int) -> None:
    """Limits this process's CPU time and, except on macOS, its memory. It leaves no core dump."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_CPU, (cpu_s_max, cpu_s_max))
    with suppress(ValueError, OSError):
        resource.setrlimit(resource.RLIMIT_AS, (memory_bytes_max, memory_bytes_max))


def boot_id() -> str:
    """Returns a string that changes whenever the machine boots, or an empty string if the system has none."""
    try:
        with open("/proc/sys/kernel/random/boot_id") as file:
            return file.read().strip()
    except OSError:
        return ""


def restrict_to_owner(path: "str | os.PathLike[str]") -> None:
    """Removes the permissions of the group and of others, unless the path is missing or its mode cannot be changed."""
    with suppress(OSError):  # A volume may belong to another user, and some file systems have no modes.
        mode = os.stat(path).st_mode
        if mode & NOT_OWNER:
            os.chmod(path, mode & ~NOT_OWNER)
