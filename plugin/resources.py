"""The resources that a project file declares in `[create]`.

The service of each kind has the module `operations/resources.py`, with two functions:

- `validate(resource)` raises ValueError if the service would reject the resource.
- `connect(directory, variables)` is an asynchronous context manager that yields a `Create` function. `variables` are
  those of `orrery env`.

The service of `Database` also has `initialize`, which runs the init files once. It is called at every start.
"""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Annotated, Any, ClassVar, NamedTuple

import msgspec

from plugin.errors import OperatorError

PARTITIONS_MAX = 2**31 - 1


class Resource(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A named resource of a service."""

    service: ClassVar[str]
    name: str

    @classmethod
    def noun(cls) -> str:
        """Returns the kind's name in messages."""
        return cls.__name__.lower()


class Bucket(Resource, frozen=True):
    """An S3 bucket."""

    service = "objects"
    public: bool | None = None
    """Whether anonymous clients can read the objects. None leaves the bucket's policy unchanged."""
    versioning: bool = False


class Queue(Resource, frozen=True):
    """An SQS queue. It is a FIFO queue if its name ends with `.fifo`."""

    service = "broker"
    attributes: dict[str, Any] = {}


class Topic(Resource, frozen=True):
    """A Kafka topic."""

    service = "broker"
    partitions: Annotated[int, msgspec.Meta(ge=1, le=PARTITIONS_MAX)] | None = None
    config: dict[str, Any] = {}


class QueueSubscription(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The subscription of an SQS queue to an SNS topic."""

    queue: str
    attributes: dict[str, Any] = {}


class SnsTopic(Resource, frozen=True):
    """An SNS topic. It is a FIFO topic if its name ends with `.fifo`."""

    service = "notifications"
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
    """A PostgreSQL role that can log in."""

    service = "postgres"
    password: str = ""
    """If empty, the role has the superuser's password."""
    superuser: bool | None = None
    """None leaves the attribute unchanged. Likewise for `createdb` and `replication`."""
    createdb: bool | None = None
    replication: bool | None = None


class Database(Resource, frozen=True):
    """A PostgreSQL database."""

    service = "postgres"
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
