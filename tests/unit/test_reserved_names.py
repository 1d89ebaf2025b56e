"""`reserved_names.txt` lists all that Orrery takes from applications, so that a feature cannot take more unnoticed."""

import ast
import re
from pathlib import Path

from cluster.deployment.catalog import RESERVED_NAMES, SHARED_NAMES
from orrery.node.serve import RESERVED
from services.gateway.routing.defaults import default_routes
from services.gateway.routing.document import parse_routes

ROOT = Path(__file__).parents[2]
LIST = Path(__file__).with_name("reserved_names.txt")
VARIABLE_SOURCES = (
    "plugin/local/environment.py",
    "services/*/operations/environment.py",
    "orrery/project/aws_files.py",
    "orrery/project/environment.py",
)
"""The modules that set the variables of `orrery env` and `orrery run`, besides those in the services' specs."""
VARIABLE_NAME = re.compile(r"[A-Z][A-Z0-9_]{3,}")


def gateway_routes() -> set[str]:
    file = parse_routes(default_routes(console="http://localhost"))
    lines = set()
    for route in file.routes:
        service = file.upstreams[route.upstream].service if route.upstream else ""
        signature = f", signed for {route.aws_service}" if route.aws_service else ""
        condition = f", while the cluster has {service}" if service in SHARED_NAMES else ""
        for host in route.hosts or [""]:
            lines.add(f"gateway {host}{route.path}{signature}{condition}")
    return lines


def variables() -> set[str]:
    names = set(RESERVED)
    for pattern in VARIABLE_SOURCES:
        for path in ROOT.glob(pattern):
            constants = [node.value for node in ast.walk(ast.parse(path.read_text())) if isinstance(node, ast.Constant)]
            names.update(text for text in constants if isinstance(text, str) and VARIABLE_NAME.fullmatch(text))
    return {f"variable {name}" for name in names if not name.startswith("ORRERY_")}


def test_reserved_names_are_recorded() -> None:
    in_code = gateway_routes() | variables()
    in_code |= {f"registry {name}" for name in RESERVED_NAMES}
    in_code |= {f"registry {name}, shared with applications" for name in SHARED_NAMES}
    recorded = {line for line in LIST.read_text().splitlines() if line and not line.startswith("#")}
    assert sorted(in_code - recorded) == [], f"applications may already use these names; read {LIST.name}"
    assert sorted(recorded - in_code) == [], "programs may rely on these names, which the code no longer has"
