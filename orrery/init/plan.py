"""Decides which containers Orrery replaces, and combines their replacements."""

from collections.abc import Mapping

from cluster.deployment.catalog import SERVICES, service_name
from cluster.deployment.variables import DATABASE_URLS
from cluster.spec import AWS_SHARED_REGIONS
from orrery.addresses.standard_ports import DEFAULT_PORTS
from orrery.init.connections import connect_clients, is_accepted_in_env
from orrery.init.draft import LOGIN_SETTINGS, Plan, ProjectDraft
from orrery.init.images import DATABASES, SUPPORTS, database_of, replace_container, suggest_service
from orrery.init.job_targets import find_other_target
from orrery.init.omissions import describe_omissions
from orrery.init.ownership import find_private_servers
from orrery.init.private_values import protect_secrets
from orrery.init.routes import find_used
from orrery.project.file import parse_project, validate_resources
from orrery.supervision.layout import services_with_dependencies
from plugin.errors import OperatorError
from plugin.images.container import ComposeProject, Container
from plugin.images.replacement import AWS_KEY_SETTINGS, NotReplaceable, Replacement, Task
from plugin.images.support import AWS_APIS, REGIONAL_APIS, DatabaseSupport, JobKind
from plugin.local.nodes import AWS_PORT_NAME
from runtime.toml_writer import to_toml_line

_LOAD_BALANCERS = ("nginx", "haproxy")


def make_plan(project: ComposeProject, environment: Mapping[str, str]) -> Plan:
    """Returns the plan for a cluster on the host. It refers to the secrets in `environment` as `${NAME}`."""
    plan = Plan()
    jobs = _replace_servers(plan, project)
    _replace_load_balancers(plan, project)
    for database in DATABASES:
        _replace_database_tools(plan, project, database)
    _complete_replacements(plan, project, jobs)
    _drop_companions(plan, project)
    connect_clients(plan, project)
    protect_secrets(plan, project, environment)
    for support in SUPPORTS:
        support.shorten_references(plan.total)
    _choose_ports(plan, project)
    for service, url in DATABASE_URLS.items():
        if service in plan.total.services:  # These variables would replace the application's own database and driver.
            plan.total.unset += [name for name in url.variables if name not in plan.total.environment]
    return plan


def make_container_plan(project: ComposeProject, excluded: Mapping[str, str]) -> Plan:
    """Returns the plan for a cluster inside compose. `excluded` has the reason for each server that must stay."""
    plan = Plan(kept=dict(excluded))
    jobs = _replace_servers(plan, project)
    _complete_replacements(plan, project, jobs)
    protect_secrets(plan, project, None)
    for support in SUPPORTS:
        support.shorten_references(plan.total)
    return plan


def _replace_servers(plan: Plan, project: ComposeProject) -> dict[str, Replacement]:
    """Replaces or keeps each container, except for the setup jobs, whose replacements it returns."""
    jobs = {}
    private = find_private_servers(project)
    # Of two servers of one kind, the one that programs on the host can reach is replaced.
    for container in sorted(project.containers.values(), key=_is_unreachable_from_host):
        if container.name in plan.kept:
            continue
        if container.name in private:
            plan.kept[container.name] = f"it seems to belong to {', '.join(private[container.name])}"
            continue
        try:
            replacement = replace_container(container)
            if replacement is None:
                plan.kept[container.name] = suggest_service(container)
                continue
            _require_active_profile(project, container)
            if replacement.services:
                _add(plan, project, container, replacement)
            else:
                jobs[container.name] = replacement
        except NotReplaceable as reason:
            plan.kept[container.name] = _hide_private_words(project, str(reason))
    return jobs


def _complete_replacements(plan: Plan, project: ComposeProject, jobs: dict[str, Replacement]) -> None:
    _replace_setup_jobs(plan, project, jobs)
    for name, part in plan.replaced.items():
        part.notes += describe_omissions(project, project.containers[name], part)
    for support in SUPPORTS:
        support.complete_project(plan.total, plan.replaced, project)
    _keep_separate_regions(plan)
    is_verified = plan.total.settings.get("dev.any_credentials") is False
    if not is_verified and AWS_APIS.intersection(plan.total.services):
        plan.total.notes.append("all AWS keys share one set of buckets, queues and tables")


def _is_unreachable_from_host(container: Container) -> bool:
    return not container.ports and not container.uses_host_network


def _kept_containers(plan: Plan, project: ComposeProject) -> list[Container]:
    return [project.containers[name] for name in plan.kept]


def _replace_setup_jobs(plan: Plan, project: ComposeProject, jobs: dict[str, Replacement]) -> None:
    """Replaces each job that creates resources, if it creates them only in servers that are replaced."""
    served_kinds: set[str] = set()
    for support in SUPPORTS:
        for service in plan.total.services:
            served_kinds.update(support.resource_kinds.get(service, ()))
    for name, job in jobs.items():
        needed_kinds = {kind for kind, created in job.resources.items() if created}
        job_kind: JobKind = "topics" if "topics" in needed_kinds else "aws"
        replaced = [project.containers[other] for other in plan.replaced]
        kept = _kept_containers(plan, project)
        if server := find_other_target(project.containers[name], replaced, kept, job_kind):
            plan.kept[name] = f"it may set up {server}"
        elif needed_kinds and needed_kinds <= served_kinds:
            _add(plan, project, project.containers[name], job)
        else:
            plan.kept[name] = ""


def _keep_separate_regions(plan: Plan) -> None:
    """Removes the shared namespace if another emulator separates regions, whose resources would otherwise merge."""
    regional = {name: part for name, part in plan.replaced.items() if REGIONAL_APIS.intersection(part.services)}
    separating = [name for name, part in regional.items() if AWS_SHARED_REGIONS not in part.settings]
    if separating and AWS_SHARED_REGIONS in plan.total.settings:
        del plan.total.settings[AWS_SHARED_REGIONS]
        advice = f"if clients of the other emulators use several regions, set `{AWS_SHARED_REGIONS}` in [settings]"
        plan.total.notes.append(f"regions are separate, as in {separating[0]}; {advice}")


def _require_active_profile(project: ComposeProject, container: Container) -> None:
    if not project.is_active(container):
        raise NotReplaceable(f"its profile is not active; COMPOSE_PROFILES={container.profiles[0]} includes it")


def _add(plan: Plan, project: ComposeProject, container: Container, part: Replacement) -> None:
    """Adds a container's replacement to the plan. Raises NotReplaceable if it conflicts with an earlier one."""
    is_replicated = False
    for name, earlier in plan.replaced.items():
        is_same_kind = earlier.ports.keys() == part.ports.keys()
        if is_same_kind and _are_in_separate_jobs(project, name, container.name):
            if differing := [key for key in LOGIN_SETTINGS if earlier.settings.get(key) != part.settings.get(key)]:
                raise NotReplaceable(f"{name} has another value of {differing[0]}")
            continue
        if earlier.ports.keys() & part.ports.keys():
            if not part.cluster or part.cluster != earlier.cluster:
                raise NotReplaceable(f"it would share its data with {name}")
            is_replicated = part.needs_replicas
        else:
            common_services = [service for service in part.services if service in earlier.services]
            if common_services:
                part.notes.append(f"it shares its {' and '.join(common_services)} data with {name}")
        if shared := earlier.host_ports & part.host_ports:
            raise NotReplaceable(f"{name} also publishes port {min(shared)}")
    database = database_of(part)
    if database and part.resources["databases"]:
        database.share_server(plan.replaced, part)
    _remove_unusable_values(plan, project, part)
    if container.missing:
        missing = ", ".join(dict.fromkeys(container.missing))
        part.notes.append(Task(f"not set or not found: {missing}; provide them, and repeat `orrery init`"))
    for name in part.environment:
        plan.origins.setdefault(name, container)
    plan.replaced[container.name] = part
    _merge_into_total(plan.total, part)
    if is_replicated:
        plan.total.profile = "standard"


def _are_in_separate_jobs(project: ComposeProject, first: str, second: str) -> bool:
    """Returns whether two services of a workflow never run together, so that one definition can serve both."""
    if not project.is_workflow:
        return False
    return not any({first, second} <= set(job.depends_on) for job in project.containers.values())


def _remove_unusable_values(plan: Plan, project: ComposeProject, part: Replacement) -> None:
    """Removes invalid values, and AWS keys that are not in a compose file."""
    # Keys from outside the compose file may be real ones, and development mode accepts any.
    if not all(project.is_public(str(part.settings.get(key, ""))) for key in AWS_KEY_SETTINGS):
        part.settings = {key: value for key, value in part.settings.items() if key not in AWS_KEY_SETTINGS}
    _drop_invalid_values(part)
    for name in list(part.environment):
        if not is_accepted_in_env(name):
            del part.environment[name]
            part.notes.append(f"{name} is not copied, because [env] does not accept its name")


def _merge_into_total(total: ProjectDraft, part: Replacement) -> None:
    """Adds a container's replacement to the project. Earlier variables and settings take precedence."""
    total.services += [service for service in part.services if service not in total.services]
    total.init += part.init
    for name, options in part.resources["buckets"].items():
        total.resources["buckets"].setdefault(name, {}).update(options)
    for kind in ("roles", "databases", "queues", "topics"):
        total.resources[kind] |= part.resources[kind]
    for name, topic in part.resources["sns_topics"].items():
        merged = total.resources["sns_topics"].setdefault(name, {})
        earlier = merged.get("subscriptions", [])
        added = [entry for entry in topic.get("subscriptions", ()) if entry not in earlier]
        merged |= topic
        if earlier or added:
            merged["subscriptions"] = [*earlier, *added]
    total.environment |= {name: value for name, value in part.environment.items() if name not in total.environment}
    total.settings |= {name: value for name, value in part.settings.items() if name not in total.settings}


def _drop_invalid_values(part: Replacement) -> None:
    """Replaces each setting and resource that Orrery would reject with a note."""
    for name, value in list(part.settings.items()):
        if name not in part.settings:  # It was dropped together with the other AWS key.
            continue
        if problem := _find_problem(f"[settings]\n{to_toml_line(name, value)}"):
            part.notes.append(f"not converted: {problem}")
            dropped_names = AWS_KEY_SETTINGS if name in AWS_KEY_SETTINGS else [name]
            for dropped_name in dropped_names:
                del part.settings[dropped_name]
    for kind, named in part.resources.items():
        for name, options in list(named.items()):
            entries: dict[str, object] = {kind: [{"name": name, **options}]}
            if kind == "sns_topics":  # Subscriptions refer to the queues.
                entries["queues"] = list(part.resources["queues"])
            if problem := _find_problem(to_toml_line("create", entries)):
                part.notes.append(f"not created: {problem}")
                del named[name]


def _find_problem(table: str) -> str:
    """Returns the reason why a project file with `table` is invalid, or an empty string."""
    all_services = to_toml_line("services", list(SERVICES))
    try:
        validate_resources(parse_project(f"{all_services}\n{table}"))
    except OperatorError as error:
        _, _, reason = str(error).partition(": ")
        return reason
    return ""


def _hide_private_words(project: ComposeProject, reason: str) -> str:
    """Replaces the words of a leading quoted command that are not in a compose file, because they can be secrets."""
    command, separator, rest = reason.removeprefix("`").rpartition("` cannot be converted")
    if not separator:
        return reason
    words = [word if project.is_public(word) else "..." for word in command.split()]
    return f"`{' '.join(words)}{separator}{rest}"


def _drop_companions(plan: Plan, project: ComposeProject) -> None:
    """Drops the containers that only a replaced server needs, such as ZooKeeper, unless another one uses them."""
    companions = [each for support in SUPPORTS for each in support.companions.items()]
    for service, image_suffix in companions:
        kept = _kept_containers(plan, project)
        servers = [container for container in kept if container.image_name.endswith(image_suffix)]
        is_used = any(find_used(client, servers) for client in kept if client not in servers)
        if service in plan.total.services and not is_used:
            for server in servers:
                del plan.kept[server.name]
                plan.replaced[server.name] = Replacement()


def _replace_load_balancers(plan: Plan, project: ComposeProject) -> None:
    """Gives a replaced cluster the published port of a load balancer that depends only on its containers."""
    for balancer in _kept_containers(plan, project):
        parts = [plan.replaced.get(name, Replacement()) for name in balancer.depends_on]
        clusters = {part.cluster for part in parts}
        has_one_cluster = len(clusters) == 1 and "" not in clusters
        if balancer.image_name not in _LOAD_BALANCERS or not has_one_cluster:
            continue
        if any(find_used(client, [balancer]) for client in _kept_containers(plan, project)):
            continue
        ports = {name: balancer.published(port) for name, port in parts[0].container_ports.items()}
        if all(ports.values()):
            for part in parts:
                part.ports = {name: [*numbers, *ports[name]] for name, numbers in part.ports.items()}
            del plan.kept[balancer.name]
            plan.replaced[balancer.name] = Replacement()


def _replace_database_tools(plan: Plan, project: ComposeProject, database: DatabaseSupport) -> None:
    """Gives the server the addresses of its pooler, and records the consoles among its clients."""
    servers = [project.containers[name] for name, part in plan.replaced.items() if database_of(part) is database]
    if not servers:
        return
    for tool in _kept_containers(plan, project):
        if tool.image_name in database.consoles:
            plan.clients[tool.name] = [server.name for server in servers]
            continue
        part = database.replace_pooler(tool, servers)
        if part is None:
            continue
        try:
            _require_active_profile(project, tool)
            _add(plan, project, tool, part)
            del plan.kept[tool.name]
        except NotReplaceable as reason:
            plan.kept[tool.name] = str(reason)


def _choose_ports(plan: Plan, project: ComposeProject) -> None:
    """Lists the ports that differ from the standard ones, and turns off those that the project uses otherwise."""
    wanted: dict[str, list[int]] = {}
    taken = plan.published_ports(project)
    for part in plan.replaced.values():
        for name, numbers in part.ports.items():
            chosen = numbers
            if not numbers:
                container_port = part.container_ports[name]
                if container_port not in taken:  # An unpublished port keeps its number, if that is free.
                    chosen = [container_port]
                    taken.add(container_port)
            wanted[name] = list(dict.fromkeys([*wanted.get(name, []), *chosen]))
    served = _served_port_names(plan.total.services)
    for name, default in DEFAULT_PORTS.items():
        fallback = [] if default in taken else [default]
        numbers = wanted.get(name, fallback)
        if name in served and numbers != [default]:
            plan.total.ports[name] = numbers


def _served_port_names(services: list[str]) -> set[str]:
    """Returns the names of the standard ports of the services and their dependencies."""
    requested = [service_name(service) for service in services]
    specs = [SERVICES[service] for service in services_with_dependencies(requested)]
    names = {port.name for spec in specs for port in spec.standard_ports}
    if any(spec.aws_endpoint for spec in specs):
        names.add(AWS_PORT_NAME)
    return names
