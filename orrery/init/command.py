"""`orrery init`: writes a project file, and reports what it replaces."""

import argparse
import os
from collections.abc import Mapping
from pathlib import Path

from orrery.container.stack import OVERRIDE_FILE
from orrery.init.compose_program import COMPOSE_FILES, load_project_files
from orrery.init.draft import ProjectDraft, to_template, to_templates
from orrery.init.hosts import add_host_names
from orrery.init.override_command import write_override
from orrery.init.plan import make_plan
from orrery.init.recipes import recipe_lines
from orrery.init.report import report_lines
from orrery.project.file import parse_project, validate_resources
from plugin.errors import OperatorError
from plugin.local.discovery import PROJECT_FILE
from runtime.terminal import escape_unprintable
from runtime.toml_writer import to_toml_line

HEADER = "# `orrery run -- COMMAND` and `orrery up` start the cluster that this file describes.\n"
TEMPLATE = f"""{HEADER}\
services = ["redis", "s3", "sqs", "kafka"]  # also postgres, dynamodb, sns, mail, opensearch, etcd, consul, otlp
profile = "small"   # "standard" runs replicated services, for failover
dev = true          # accept any AWS credentials, as emulators do
ports = "standard"  # "auto" uses free ports; {{ redis = 6380 }} moves one

[create]
# buckets = ["uploads"]
# queues = ["jobs"]
# topics = ["orders"]
# databases = [{{ name = "shop", init = ["db/schema.sql"] }}]
# commands = ["./scripts/seed.sh"]

[env]
# CELERY_BROKER_URL = "${{REDIS_URL}}/1"
"""


def add_arguments(command: argparse.ArgumentParser) -> None:
    """Declares the arguments of `orrery init`."""
    command.add_argument(
        "--from",
        dest="compose_files",
        metavar="FILE",
        action="append",
        default=[],
        help="a compose file, its directory, or a GitHub Actions workflow; repeat it for further compose files",
    )
    command.add_argument(
        "--override",
        action="store_true",
        help=f"write {OVERRIDE_FILE} instead, which replaces the containers inside the compose project",
    )
    command.add_argument("--print", dest="prints", action="store_true", help="print the file instead of writing it")


def run(compose_files: list[str], override: bool, prints: bool) -> int:
    """Runs `orrery init`. Raises OperatorError."""
    if override:
        write_override(compose_files, format_project, prints=prints)
        return 0
    if not prints and os.path.lexists(PROJECT_FILE):
        raise OperatorError(f"{PROJECT_FILE} already exists; `orrery init --print` shows what would be written")
    if compose_files:
        project = load_project_files(compose_files, os.environ)
        plan = make_plan(project, os.environ)
        add_host_names(plan, project)
        report = "\n".join(map(escape_unprintable, report_lines(project, plan)))
        if not plan.total.services:
            raise OperatorError(f"Orrery replaces none of the containers, so no file was written.\n{report}")
        text = format_project(plan.total)
        try:
            validate_resources(parse_project(text, environment=os.environ))
        except OperatorError as error:
            raise OperatorError(
                f"the compose file gives an invalid project file, which was not written: {error}"
            ) from error
    else:
        text = TEMPLATE
        compose_file = next(filter(os.path.isfile, COMPOSE_FILES), "")
        report = ""
        if compose_file:
            report = f"To derive it from {compose_file} instead, delete it and run `orrery init --from {compose_file}`."
    if prints:
        print(text, end="")
        if compose_files:
            print()
            for line in report.splitlines():
                print(f"# {line}".rstrip())
        return 0
    try:
        with Path(PROJECT_FILE).open("x", encoding="utf-8") as file:
            file.write(text)
    except FileExistsError as error:
        raise OperatorError(f"{PROJECT_FILE} already exists") from error
    print(f"Wrote {PROJECT_FILE}. Run your tests with `orrery run -- COMMAND`, or start the cluster with `orrery up`.")
    for line in recipe_lines(Path.cwd()):
        print(line)
    if report:
        print(f"\n{report}")
    return 0


def format_project(total: ProjectDraft) -> str:
    """Returns the text of the project file, with paths relative to the working directory."""
    ports = {name: _port_setting(numbers) for name, numbers in total.ports.items()}
    options = {"services": total.services, "profile": total.profile, "dev": True, "ports": ports or "standard"}
    create: dict[str, object] = {}
    for kind, resources in total.resources.items():
        # A resource without settings is written as its name alone.
        create[kind] = [{"name": name, **settings} if settings else name for name, settings in resources.items()]
    create["init"] = [os.path.relpath(path) for path in total.init]
    tables: dict[str, Mapping[str, object]] = {
        "create": {key: value for key, value in create.items() if value},
        "hosts": total.hosts,
        "env": {name: to_template(value) for name, value in total.environment.items()},
        "settings": total.settings,
    }
    lines = [to_toml_line(key, value) for key, value in options.items()]
    if total.env_files or total.reads_variables:
        lines.append("# With this key, ${NAME} is expanded in the whole file, from your shell, these files and .env.")
        lines.append(to_toml_line("env_file", [os.path.relpath(path) for path in total.env_files]))
        for name in ("create", "settings"):
            tables[name] = {key: to_templates(value) for key, value in tables[name].items()}
    if total.unset:
        lines.append("# These variables would override the application's choice of database. Remove any that it needs.")
        lines.append(to_toml_line("unset", total.unset))
    for name, table in tables.items():
        if table:
            lines += ["", f"[{name}]", *(to_toml_line(key, value) for key, value in table.items())]
    return HEADER + "\n".join(lines) + "\n"


def _port_setting(numbers: list[int]) -> int | list[int]:
    """Returns a value of `ports`: one number, several numbers, or False, which turns the port off."""
    if not numbers:
        return False
    return numbers[0] if len(numbers) == 1 else numbers
