"""The text form of fault rules, and of the faults that operations can get."""

import shutil
import sys
import textwrap
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from math import ceil

from cluster.pipeline.faults.messages import OperationFaults, RuleStatus
from cluster.pipeline.faults.rule import KINDS
from runtime.terminal import escape_unprintable, format_elapsed, format_table, print_error

WIDTH_MAX = 120


def format_rules(rules: Sequence[RuleStatus]) -> str:
    """Returns a table with one row for each rule."""
    rows = []
    for rule in rules:
        probability = f"{rule.probability:g}"
        if rule.seed is not None:
            probability += f" (seed {rule.seed})"
        ends_in = "-" if rule.remaining_s is None else format_elapsed(ceil(rule.remaining_s))
        rows.append((rule.id, str(rule.matches), str(rule.hits), probability, ends_in, rule.rule))
    return format_table(("ID", "MATCHES", "HITS", "PROBABILITY", "ENDS IN", "RULE"), rows, sys.stdout)


def format_removal(rules: Sequence[RuleStatus]) -> str:
    """Returns one line for each removed rule, with its final number of hits."""
    lines = (
        f"Removed fault rule {rule.id} after {_count(rule.hits, 'hit')}: {escape_unprintable(rule.rule)}"
        for rule in rules
    )
    return "\n".join(lines)


def warn_of_failures(failures: Mapping[str, str], consequence: str) -> None:
    """Prints one warning for each reason why nodes took no part. Their names follow `consequence`."""
    by_reason = defaultdict[str, list[str]](list)
    for name, reason in sorted(failures.items()):
        by_reason[reason].append(name)
    for reason, names in by_reason.items():
        print_error(f"warning: {consequence} {', '.join(names)} ({escape_unprintable(reason)})")


def warn_of_uncounted_requests(rules: Iterable[RuleStatus]) -> None:
    """Prints a warning for each rule whose counting node was unavailable."""
    for rule in rules:
        if rule.uncounted:
            print_error(
                f"warning: rule {rule.id} skipped {_count(rule.uncounted, 'matching request')}, because the node that "
                "counts them did not respond or has restarted"
            )


def format_protocols(operations: Sequence[OperationFaults]) -> str:
    """Returns a table with each protocol's number of operations, and the faults that some of them can get."""
    by_protocol = defaultdict[str, list[OperationFaults]](list)
    for entry in operations:
        by_protocol[entry.protocol].append(entry)
    rows = []
    for protocol, entries in by_protocol.items():
        possible_kinds = {kind for entry in entries for kind in entry.faults}
        ordered_kinds = [kind for kind in KINDS if kind in possible_kinds]
        rows.append((protocol, str(len(entries)), " ".join(ordered_kinds)))
    return format_table(("PROTOCOL", "OPERATIONS", "FAULTS"), rows, sys.stdout)


def format_operations(operations: Sequence[OperationFaults]) -> str:
    """Returns one paragraph for each group of a protocol's operations that have the same faults and errors."""
    groups = defaultdict[tuple[str, tuple[str, ...]], list[str]](list)
    for entry in operations:
        kinds_without_codes = [kind for kind, codes in entry.faults.items() if not codes]
        lines = [", ".join(kinds_without_codes)] if kinds_without_codes else []
        lines += [f"{kind}={', '.join(codes)}" for kind, codes in entry.faults.items() if codes]
        groups[entry.protocol, tuple(lines)].append(entry.operation)
    paragraphs = []
    for (protocol, fault_lines), names in groups.items():
        heading = _wrap(f"{protocol}: {', '.join(names)}", indent=0)
        body = [_wrap(line, indent=4) for line in fault_lines]
        paragraphs.append("\n".join([heading, *body]))
    return "\n\n".join(paragraphs)


def _wrap(text: str, indent: int) -> str:
    return textwrap.fill(
        escape_unprintable(text),
        min(shutil.get_terminal_size().columns, WIDTH_MAX),
        initial_indent=" " * indent,
        subsequent_indent=" " * (indent + 2),
        break_long_words=False,
        break_on_hyphens=False,
    )


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}{'' if number == 1 else 's'}"
