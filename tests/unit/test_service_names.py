"""The code of `orrery/` names no service except kv and registry, apart from the entries of EXEMPT.

A name is a service's own or one of its aliases. These count:

- an import from the service's package;
- a definition or an imported identifier with a name among its words, unless that is an everyday word such as `cache`;
- a string without spaces that is a name, starts with a name and `.` or `:`, or is a variable of only that service.

Comments, docstrings, sentences and regular expressions do not count. Nor do file names after `/`, or imports from
`net`, whose clients work with any server.
"""

import ast
import re
from collections import Counter
from pathlib import Path

import pytest

from cluster.deployment.catalog import SERVICES

PACKAGE = Path(__file__).parents[2] / "orrery"
EVERYDAY_WORDS = {"cache", "documents", "lock", "objects", "search", "tables"}
SPECS = [spec for name, spec in SERVICES.items() if name not in ("kv", "registry")]
NAMES = {name for spec in SPECS for name in (spec.name, *spec.aliases)}
EXPORTS = Counter(variable.name for spec in SPECS for variable in spec.environment)
VARIABLES = {name for name, count in EXPORTS.items() if count == 1}
VARIABLES.remove("AWS_ENDPOINT_URL")  # Every cluster with an AWS API has it.

EXEMPT = {
    # Homonyms.
    "lsm/actions.py": "tables",  # SSTables.
    "project/overridden_tests.py": "DATABASE_URL",  # The variable of Rails and Laravel, for any database.
    # The S3 client of a backup destination, which can be any vendor's store.
    "backup/bucket.py": "s3",
    "backup/location.py": "s3",
    # The names that other programs use.
    "explore/pytest_plugin/origins.py": "kafka minio redis valkey",  # The modules of client libraries.
    "init/aws_commands.py": "s3 sns sqs",  # The commands of the AWS CLI.
    "init/emulators.py": "dynamodb s3 sns sqs",  # LocalStack's default APIs.
    "project/terraform.py": "s3",  # The host that the AWS provider resolves.
    "users/grant_validation.py": "s3",  # A URL scheme, which no name in a grant can have.
    # The public API.
    "container/command.py": "kafka postgres",  # `--advertise-kafka` and `--postgres`.
    "container/image.py": "postgres",  # `--postgres` and the image's tag.
    "init/override_file.py": "kafka",  # ORRERY_KAFKA_ADDRESS.
    "init/override_plan.py": "postgres",  # The value for `--postgres`.
    "project/file.py": "sns",  # `[[create.sns_topics]]`.
    "supervision/owned_files.py": "kafka lock",  # The file of `--advertise-kafka`. `lock` is the directory's lock file.
    "testing/cluster.py": "mail",  # `wait_for_mail`.
    "testing/mail.py": "ORRERY_MAIL_URL mail",  # `wait_for_mail`.
    "users/prometheus_token.py": "prometheus",  # The user of `orrery users prometheus-token`.
    # The default of ORRERY_SERVICES, in the order in which the nodes start, and ORRERY_KAFKA_ADDRESS.
    "container/configuration.py": "broker cache documents kafka notifications objects scheduler",
}
"""The names that no spec should replace, by file. Declare any other fact in the service's spec or `operations/`."""


def identifiers_of(node):
    match node:
        case ast.FunctionDef() | ast.AsyncFunctionDef() | ast.ClassDef():
            return [node.name]
        case ast.Name(ctx=ast.Store()):
            return [node.id]
        case ast.Attribute(ctx=ast.Store()):
            return [node.attr]
        case ast.arg():
            return [node.arg]
        case ast.ImportFrom() if not (node.module or "").startswith("net."):
            return [alias.name for alias in node.names]
    return []


def find_names(source):
    nodes = list(ast.walk(ast.parse(source)))
    file_names = {node.right for node in nodes if isinstance(node, ast.BinOp) and isinstance(node.op, ast.Div)}
    names = set(re.findall(r"^ *(?:from|import) services\.(\w+)", source, re.MULTILINE))
    variables = set()
    for node in nodes:
        for identifier in identifiers_of(node):
            words = re.findall("[A-Z]?[a-z][a-z0-9]*|[A-Z][A-Z0-9]*(?![a-z])", identifier)
            names |= {word.lower() for word in words} - EVERYDAY_WORDS
        is_string = isinstance(node, ast.Constant) and isinstance(node.value, str)
        if is_string and " " not in node.value and node not in file_names:
            names.add(re.split("[.:]", node.value)[0])
            variables.add(node.value)
    return " ".join(sorted((names & NAMES) | (variables & VARIABLES)))


@pytest.mark.parametrize(
    ("source", "expected"),
    [
        ("from services.cache.spec import SPEC", "cache"),
        ("class KafkaPort: S3_HOST = 1", "kafka s3"),
        ("selected = ['gateway', 'cache.password', 'PGHOST']", "PGHOST cache gateway"),
        ("cache = root / 'lock'; text = 'start redis first'; name = 'kv'", ""),
    ],
)
def test_finds_names(source, expected):
    assert find_names(source) == expected


@pytest.mark.slow
def test_the_command_names_no_further_services():
    found = {str(path.relative_to(PACKAGE)): find_names(path.read_text()) for path in PACKAGE.rglob("*.py")}
    assert {path: names for path, names in found.items() if names} == EXEMPT
