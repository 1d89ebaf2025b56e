"""Replaces the containers of MinIO and S3Mock, and the setup jobs that run MinIO's client."""

import re
from collections.abc import Collection, Mapping, Sequence
from pathlib import PurePosixPath

from plugin.images.commands import option, port_number, simple_commands
from plugin.images.container import ComposeProject, Container
from plugin.images.replacement import AWS_KEY_SETTINGS, ProjectPart, Replacement, listed_origins, serve_port
from plugin.images.support import AWS_APIS, Image, ImageSupport

_MINIO_IMAGES = frozenset({"minio", "mc", "minio-client"})
_MC_WITHOUT_EFFECT = frozenset({"alias", "config", "ls", "ping", "ready", "rm", "stat"})
"""A new cluster has no objects, so `rm` also has no effect."""
_MB_OPTIONS = frozenset({
    "-p", "--ignore-existing", "--with-versioning", "--region", "--insecure", "-q", "--quiet", "--json", "--debug",
    "--no-color",
})  # fmt: skip


class _MinioImage(Image):
    def has_data_in(self, container: Container, mounts: Collection[str]) -> bool:
        return any(word in mounts for words in simple_commands(container) if "server" in words for word in words)


def _replace_minio(container: Container) -> Replacement:
    variables = {re.sub("^RUSTFS_", "MINIO_", name): value for name, value in container.environment.items()}
    commands = simple_commands(container)
    words = [word for command in commands for word in command]
    address = option(words, "--address") or variables.get("MINIO_ADDRESS") or variables.get("MINIO_API_PORT_NUMBER", "")
    _, _, port_text = address.rpartition(":")
    result = serve_port("s3", "s3", port_number(port_text, 9000), container, "its console and admin API are not served")
    # The nodes of a distributed MinIO all list the URLs of the drives.
    server_words = [word for command in commands if "server" in command for word in command]
    result.cluster = " ".join(word for word in server_words if "://" in word)
    access_key = variables.get("MINIO_ROOT_USER") or variables.get("MINIO_ACCESS_KEY")
    secret_key = variables.get("MINIO_ROOT_PASSWORD") or variables.get("MINIO_SECRET_KEY")
    if access_key and secret_key:
        result.settings |= {"aws.root_access_key": access_key, "aws.root_secret_key": secret_key}
    # MinIO allows all origins by default. Development mode has no authentication, so only local ones get that default.
    origins = listed_origins(variables.get("MINIO_API_CORS_ALLOW_ORIGIN", ""))
    result.settings["dev.allowed_origins"] = origins or ["http://localhost:*", "http://127.0.0.1:*"]
    domains = variables.get("MINIO_DOMAIN", "").lower().replace(",", " ").split()
    if domains:
        result.domains = domains
        result.settings["objects.domains"] = list(dict.fromkeys([*domains, "s3.localhost", "localhost"]))
        result.settings["dev.allowed_hosts"] = [host for domain in domains for host in (domain, f"*.{domain}")]
    if "bitnami" in container.image:
        _convert_default_buckets(variables.get("MINIO_DEFAULT_BUCKETS", ""), result)
    for command in commands:
        program, *arguments = command
        if program == "mkdir":  # MinIO serves each folder of its data directory as a bucket.
            for path in map(PurePosixPath, arguments):
                if str(path.parent) in words and not path.name.startswith("."):
                    result.add_bucket(path.name)
        elif program == "mc" and not _convert_mc(command, result):
            result.notes.append(f"`{' '.join(command[:3])}` is not converted")
    return result


def _convert_default_buckets(text: str, into: Replacement) -> None:
    """Adds the buckets of Bitnami's MINIO_DEFAULT_BUCKETS, a list of `NAME[:POLICY]`."""
    for bucket in text.replace(";", " ").replace(",", " ").split():
        name, _, policy = bucket.partition(":")
        is_added = into.add_bucket(name)
        if is_added and policy not in ("", "none"):
            _note_grant(into, name)


def _replace_s3mock(container: Container) -> Replacement:
    result = serve_port("s3", "s3", 9090, container)
    for name, value in container.environment.items():
        if name.replace("_", "").upper().endswith("INITIALBUCKETS"):
            for bucket in value.replace(",", " ").split():
                result.add_bucket(bucket)
    return result


def _runs_mc_admin(container: Container) -> bool:
    """Returns whether a container calls MinIO's admin API."""
    return any(words[0] == "mc" and "admin" in words for words in simple_commands(container))


def _note_grant(into: Replacement, bucket: str) -> None:
    """Reports anonymous access. It is never converted, because it may be conditional, revoked or another server's."""
    into.notes.append(f"anonymous access to {bucket} is not converted; `public = true` for the bucket allows reads")


def _convert_mc(words: Sequence[str], into: Replacement) -> bool:
    arguments = [word for word in words[1:] if not word.startswith("-")]
    buckets = [word.partition("/")[2].rstrip("/") for word in arguments if "/" in word]  # `ALIAS/BUCKET`
    match arguments:
        case ["mb", *_]:
            into.note_region(option(words, "--region"))
            settings = {"versioning": True} if "--with-versioning" in words else {}
            is_converted = bool(buckets) and all(into.add_bucket(bucket, **settings) for bucket in buckets)
            option_names = {word.partition("=")[0] for word in words if word.startswith("-")}
            return is_converted and option_names <= _MB_OPTIONS
        case ["rb", *_]:
            for bucket in buckets:
                into.resources["buckets"].pop(bucket, None)
            return True
        case ["version", "enable", _] if buckets:
            return into.add_bucket(buckets[0], versioning=True)
        case ["anonymous" | "policy", "set", access, _] | ["policy", access, _] if buckets:
            if access in ("download", "public"):
                _note_grant(into, buckets[0])
            return access in ("download", "public", "none", "private") and into.add_bucket(buckets[0])
    return bool(arguments) and arguments[0] in _MC_WITHOUT_EFFECT


def _keep_minio_rules(total: ProjectPart, replaced: Mapping[str, Replacement], project: ComposeProject) -> None:
    """Keeps MinIO's dialect and its verification of signatures, unless another container also serves an AWS API."""
    servers = [project.containers[name] for name, part in replaced.items() if AWS_APIS.intersection(part.services)]
    if {server.image_name for server in servers} != {"minio"}:
        return
    total.settings["objects.dialect"] = "minio"
    # A job that was not converted can create further keys, which only development mode would accept.
    kept = [container for name, container in project.containers.items() if name not in replaced]
    keeps_minio_job = any(container.image_name in _MINIO_IMAGES for container in kept)
    may_create_keys = keeps_minio_job or any(map(_runs_mc_admin, project.containers.values()))
    if all(key in total.settings for key in AWS_KEY_SETTINGS) and not may_create_keys:
        total.settings["dev.any_credentials"] = False
    else:
        total.notes.append("these services do not check credentials: s3")


def _describe_lost_api(client: Container) -> str:
    return f"MinIO's admin API is not served; remove `mc admin` from {client.name}" if _runs_mc_admin(client) else ""


IMAGES = ImageSupport(
    servers=(
        _MinioImage("minio", _replace_minio, job_kind="aws", is_durable=True, volume="/data", bitnami_name="minio"),
        Image("rustfs", _replace_minio, job_kind="aws", is_durable=True, data_directory="/data", volume="/data"),
        Image("s3mock", _replace_s3mock, job_kind="aws", is_durable=True),
    ),
    similar_images={"s3": "garage|seaweedfs|cloudserver|s3server|s3proxy|s3rver|fake-?s3|versitygw|s3-?ninja"},
    server_programs=("minio",),
    tools={"mc": _convert_mc},
    tool_images={"mc": "mc", "minio-client": "mc"},
    resource_kinds={"s3": ("buckets",)},
    complete_project=_keep_minio_rules,
    describe_lost_api=_describe_lost_api,
)
