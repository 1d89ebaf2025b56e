"""The images that a service replaces. It declares them as `IMAGES`, an `ImageSupport`, in `operations/images.py`.

A pattern for an image must match the whole `Container.image_name`.
"""

import re
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Literal

from cluster.deployment.catalog import SERVICES
from plugin.images.container import ComposeProject, Container
from plugin.images.replacement import ProjectPart, Replacement

AWS_APIS = frozenset(api for spec in SERVICES.values() for api in spec.aws_apis)
"""The names in `Replacement.services` that stand for an AWS API."""
REGIONAL_APIS = AWS_APIS - {"s3", "ses", "iam", "sts"}
"""The APIs in which each AWS region has its own resources."""

JobKind = Literal["aws", "topics"]
"""The resources that a setup job creates: those of AWS, or Kafka's topics."""


@dataclass(frozen=True)
class Image:
    """The image of a server."""

    pattern: str
    replace: Callable[[Container], Replacement]
    """Returns the replacement of a container. Raises NotReplaceable."""
    job_kind: JobKind | None = None
    """The setup jobs that may address the server."""
    is_sink: bool = False
    """Whether it only collects an application's output, such as mail or traces."""
    is_durable: bool = False
    """Whether it stores its data on disk by default, unlike mail catchers and AWS emulators."""
    data_directory: str = ""
    """The default data directory, if it is known."""
    volume: str = ""
    """The path at which the image declares a volume for its data, if it does."""
    bitnami_name: str = ""
    """The name of Bitnami's image, if that one declares a volume for the data."""

    def matches(self, container: Container) -> bool:
        """Returns whether a container has this image."""
        return re.fullmatch(self.pattern, container.image_name) is not None

    def declared_volumes(self, container: Container) -> list[str]:
        """Returns the paths at which the container's image may declare a volume for its data."""
        return [self.volume] if self.volume else []

    def has_data_in(self, container: Container, mounts: Collection[str]) -> bool:
        """Returns whether the server's data is known to be at one of the mounted paths."""
        return bool(self.data_directory) and self.data_directory in mounts


@dataclass(frozen=True, kw_only=True)
class DatabaseSupport:
    """The further rules of a service whose containers become the roles and databases of one server."""

    password_setting: str
    password_variable: str
    """The variable of `orrery env` from which clients read the superuser's password."""
    default_password: str
    """The password in an override for a server that had none."""
    consoles: Collection[str]
    """The names of the images that use a server without naming it."""
    share_server: Callable[[Mapping[str, Replacement], Replacement], None]
    """Adapts a server's replacement to the earlier ones. Raises NotReplaceable."""
    replace_pooler: Callable[[Container, Collection[Container]], Replacement | None]
    """Returns the replacement of a container, or None unless it is a pooler for one of the replaced servers."""
    convert_variables: Callable[[Container, Container, Replacement], dict[str, str]]
    """Returns the values for `[env]` of a client's addresses of a server, and of their logins."""
    find_wrong_passwords: Callable[[Container, Container, str], dict[str, str]]
    """Returns a client's variables that lack a server's password, with that password."""
    address_variables: Callable[[str, int], dict[str, str]]
    """Returns the variables that give the server's own tools a host and a port."""
    requested_major: Callable[[str], int | None]
    """Returns the major version in an image's name or tag."""
    reason_to_keep: Callable[[Container], str]
    """Returns why Orrery's image cannot replace a container, or an empty string."""


@dataclass(frozen=True)
class ImageSupport:
    """The containers that one service replaces. A service is named as in the project file, usually by an alias."""

    servers: Sequence[Image]
    similar_images: Mapping[str, str] = field(default_factory=dict)
    """A pattern for the images that serve the same protocol but are not converted, by the service to suggest."""
    companions: Mapping[str, str] = field(default_factory=dict)
    """The end of the name of an image that only the replaced servers need, by their service."""
    server_programs: Collection[str] = ()
    """The programs that start a server."""
    server_options: Collection[str] = ()
    """The long options of a server that are converted, without their dashes."""
    tools: Mapping[str, Callable[[Sequence[str], Replacement], bool]] = field(default_factory=dict)
    """For each program of setup jobs, a function that adds what a command creates and returns whether that is all."""
    tool_images: Mapping[str, str] = field(default_factory=dict)
    """The entry point of each image that has only such a program."""
    resource_kinds: Mapping[str, Collection[str]] = field(default_factory=dict)
    """The keys of `[create]` that a project can have, by the service that it needs for them."""
    login_variables: Mapping[str, str] = field(default_factory=dict)
    """A pattern for the port and the login that `orrery run` does not inherit, by the variable that has their host."""
    first_port_hosts: str = "(?!)"
    """A pattern for the host variables that imply the first of a server's ports. The default never matches."""
    database: DatabaseSupport | None = None
    complete_project: Callable[[ProjectPart, Mapping[str, Replacement], ComposeProject], None] = lambda *_: None
    """Adds the settings that depend on all replaced containers."""
    shorten_references: Callable[[ProjectPart], None] = lambda _: None
    """Uses the service's own variables for its addresses in `environment`."""
    describe_lost_api: Callable[[Container], str] = lambda _: ""
    """Returns the task for a client that calls an API that is not served, or an empty string."""
