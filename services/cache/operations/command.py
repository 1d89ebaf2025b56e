"""`orrery cache import`. Exit code 0 when all data is imported, 1 when it is not, 2 for wrong arguments."""

import argparse
import os

from plugin.arguments import add_addresses_option, add_data_dir


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the `import` subcommand of `orrery cache` and its arguments."""
    actions = command.add_subparsers(dest="action", metavar="import", required=True)
    text = "load an RDB file, or follow a running Redis or Valkey until the cut-over"
    parser = actions.add_parser("import", help=text, description=f"{text[0].upper()}{text[1:]}.")
    parser.add_argument("source", metavar="SOURCE", help="an RDB file, or redis[s]://[[USER]:PASSWORD@]HOST[:PORT]")
    add_addresses_option(parser, "--to", "REDIS_URL", "the cache", "URL")
    existing = parser.add_mutually_exclusive_group()
    existing.add_argument("--flush", action="store_true", help="delete all keys in the cache first")
    existing.add_argument("--merge", action="store_true", help="keep the cache's keys, except those that SOURCE has")
    parser.add_argument(
        "--cut-over", action="store_true", help="finish as soon as the source receives no writes, without Ctrl-C"
    )
    parser.add_argument("--source-ca", metavar="FILE", help="CA certificate of a rediss:// source")
    parser.add_argument("--source-certificate", metavar="FILE", help="client certificate and key for the source (PEM)")
    parser.add_argument("--json", action="store_true", help="print the result as JSON, and progress on standard error")
    add_data_dir(parser)


def run(
    action: str,
    source: str,
    to: str | None,
    data_dir: str,
    source_ca: str | None,
    source_certificate: str | None,
    *,
    flush: bool,
    merge: bool,
    cut_over: bool,
    json: bool,
) -> int:
    """Imports the data of the Redis-compatible `source` into the cache. Raises OperatorError."""
    from contextlib import closing

    from plugin.local.given_address import check_given_address
    from services.cache.operations.importing.connection import TlsFiles
    from services.cache.operations.importing.migration import ImportReport, import_file, migrate
    from services.cache.operations.importing.target import ImportTarget

    if to:
        check_given_address(data_dir, "cache", "REDIS_URL", to)
    variables = dict(os.environ) if to else _cluster_environment(data_dir)
    tls = TlsFiles(*(variables.get(f"REDIS_{name}_FILE") for name in ("CA", "CERTIFICATE", "KEY")))
    report = ImportReport(as_json=json)
    with closing(ImportTarget(to or variables["REDIS_URL"], tls)) as target:
        if not flush and not merge:
            target.require_empty()
        if "://" in source:
            migrate(source, TlsFiles(source_ca, source_certificate), target, report, flush=flush, cut_over=cut_over)
        else:
            import_file(source, target, report, flush=flush)
    return 0


def _cluster_environment(data_dir: str) -> dict[str, str]:
    from plugin.credentials import warn_if_user_token_is_ignored
    from plugin.errors import OperatorError
    from plugin.local.environment import client_variables_with_secrets
    from plugin.local.nodes import require_running_service
    from plugin.local.state import ClusterDirectory

    directory = ClusterDirectory(data_dir)
    state = directory.require_state()
    variables = client_variables_with_secrets(directory, state)
    if "REDIS_URL" not in variables:
        raise OperatorError(f"the cluster in {data_dir} has no cache; start it with `orrery up --services cache`")
    require_running_service(directory, state, "cache")
    warn_if_user_token_is_ignored()
    return variables
