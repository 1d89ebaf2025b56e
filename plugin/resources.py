"""The resources that a project file declares in `[create]`.

The service of each kind has the module `operations/resources.py`, with three functions:

- `validate(resource)` raises ValueError if the service would reject the resource.
- `connect(directory, variables)` is an asynchronous context manager that yields a `Create` function. `variables` are
  those of `orrery env`.
- `revert(directory, variables, old, new)` is a coroutine that returns the options that `old` has and `new` lacks to
  their defaults. `new` is None if the file no longer has the resource. It keeps a value that a client has changed,
  creates nothing and deletes no data. It raises OperatorError if the default of an option of `new` could delete data.

The service of `Database` also has `initialize`, which runs the init files once. It is called at every start.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, NamedTuple

import msgspec

from cluster.deployment.catalog import SERVICES
from plugin.errors import OperatorError

PARTITIONS_MAX = 2**31 - 1


class Resource(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A named resource of a service."""

    name: str

    @property
    def service(self) -> str:
        return service_of(type(self))

    @classmethod
    def noun(cls) -> str:
        """Returns the kind's name in messages."""
        return cls.__name__.lower()


class Bucket(Resource, frozen=True):
    """An S3 bucket."""

    public: bool | None = None
    """Whether anonymous clients can read the objects. None keeps a policy that a client has set."""
    versioning: bool = False


class Queue(Resource, frozen=True):
    """An SQS queue. It is a FIFO queue if its name ends with `.fifo`."""

    attributes: dict[str, Any] = {}


class Topic(Resource, frozen=True):
    """A Kafka topic."""

    partitions: Annotated[int, msgspec.Meta(ge=1, le=PARTITIONS_MAX)] | None = None
    config: dict[str, Any] = {}


class QueueSubscription(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The subscription of an SQS queue to an SNS topic."""

    queue: str
    attributes: dict[str, Any] = {}


class SnsTopic(Resource, frozen=True):
    """An SNS topic. It is a FIFO topic if its name ends with `.fifo`."""

    attributes: dict[str, Any] = {}
    subscriptions: list[str | QueueSubscription] = []

    @classmethod
    def noun(cls) -> str:
        return "SNS topic"

    @property
    def queue_subscriptions(self) -> list[QueueSubscription]:
        """The subscriptions, including those that are given by only a queue's name."""
        return [QueueSubscription(each) if isinstance(each, str) else each for each in self.subscriptions]


class Role(Resource, frozen=True):
    """A SQL role that can log in."""

    password: str = ""
    """If empty, the role has the superuser's password."""
    superuser: bool | None = None
    """None keeps a value that a client has set. Likewise for `createdb` and `replication`."""
    createdb: bool | None = None
    replication: bool | None = None


class Database(Resource, frozen=True):
    """A SQL database."""

    owner: str = ""
    extensions: list[str] = []
    init: list[str] = []
    """The files and directories that initialize the database. The parser makes the paths absolute."""


KINDS: dict[str, type[Resource]] = {
    "buckets": Bucket,
    "queues": Queue,
    "topics": Topic,
    "sns_topics": SnsTopic,
    "roles": Role,
    "databases": Database,
}
"""The resource types, by their key in `[create]`, in the order in which they are created."""


def service_of(kind: type[Resource]) -> str:
    """Returns the service whose spec declares a resource type."""
    return next(spec.name for spec in SERVICES.values() for key in spec.resource_kinds if KINDS[key] is kind)


Create = Callable[[Resource], Awaitable[None]]
"""Creates a resource, or applies its options if it exists. Raises OperatorError."""


class PartlyAppliedError(OperatorError):
    """An init file has not finished, and must not run again on the same data."""


class Step(NamedTuple):
    """A program that seeds a cluster."""

    name: str
    command: Sequence[str]
    environment: Mapping[str, str]
    directory: Path


RunStep = Callable[[Step], str]
"""Runs a step. Returns why it failed, with the end of its error output, or an empty string."""
