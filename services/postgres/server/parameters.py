"""The server's configuration parameters and client authentication rules."""

from collections.abc import Mapping

from runtime.platform import is_fsync_disabled
from services.postgres.config import PostgresSection

HBA_RULES = tuple(
    f"{kind} {database} all {address} md5"  # This method uses SCRAM, unless the password is stored as MD5.
    for kind, address in (("local", ""), ("host", "127.0.0.1/32"))
    for database in ("all", "replication")
)
UNRECORDED_SESSION = (
    *("log_statement=none", "log_min_error_statement=panic", "log_min_duration_statement=-1"),
    *("log_min_duration_sample=-1", "log_transaction_sample_rate=0", "debug_print_parse=off"),
    *("debug_print_rewritten=off", "debug_print_plan=off", "track_activities=off", "pg_stat_statements.track=none"),
    *("pg_stat_monitor.pgsm_track=none", "pgaudit.log=none"),
)
"""The settings that keep a session's statements, which can contain passwords, out of the log and the statistics."""
EXACT_TEXT = ("datestyle=iso", "intervalstyle=postgres", "extra_float_digits=3", "xmloption=content", "array_nulls=on")
"""The settings with which COPY reads exactly the values that it has written."""
UNLOGGED_EXPORTS = "orrery_unlogged"
"""The folder, in the data directory, of the exports of `unlogged.py`. Each start deletes it."""
INITDB_FILE = "initdb.conf"
"""A copy, in the data directory, of the parameters that initdb chose, such as those that depend on the locale."""


def server_parameters(section: PostgresSection) -> dict[str, str]:
    """Returns Orrery's defaults and `postgres.parameters`. They include no addresses and no paths."""
    return {
        "wal_level": "logical",
        "password_encryption": "scram-sha-256",
        "fsync": "off" if is_fsync_disabled() else "on",
        # POSIX shared memory would remain in /dev/shm after a crash.
        "dynamic_shared_memory_type": "mmap",
        "timezone": "UTC",
        "log_timezone": "UTC",
        "lc_messages": "C",
        "log_line_prefix": "[%p] ",
        "log_checkpoints": "off",
        # The text of a failed statement can contain passwords.
        "log_min_error_statement": "panic",
        # Otherwise a job of pg_cron needs its role's password, and connects to the member that was the primary when it
        # was scheduled.
        "cron.use_background_workers": "on",
        **section.parameter_values,
    }


def format_parameters(parameters: Mapping[str, str], data_dir: str) -> str:
    """Returns a configuration file in which the parameters override those of initdb."""
    parameters = {"include_if_exists": f"{data_dir}/{INITDB_FILE}", **parameters}
    escapes = str.maketrans({"\\": "\\\\", "'": "''", "\n": "\\n"})
    return "".join(f"{name} = '{value.translate(escapes)}'\n" for name, value in parameters.items())


def format_password_entry(*fields: str) -> str:
    """Returns a line of libpq's password file, given the host, the port, the database, the role and the password."""
    escapes = str.maketrans({"\\": "\\\\", ":": "\\:"})
    return ":".join(field.translate(escapes) for field in fields) + "\n"
