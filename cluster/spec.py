"""The static description of a service, which each service declares in `services/NAME/spec.py`.

The `orrery` command, the compose file, the simulator and the tests are derived from it. It has almost no imports,
because every command loads the specs of all services.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, TypeAlias


@dataclass(frozen=True, slots=True)
class PortSpec:
    """A port on which each process of a service listens."""

    key: str
    """The setting that holds the port's `host:port`, such as `kv.peer_listen`."""
    offset: int
    """The port's offset in the block of ten ports assigned to each process on a shared machine."""
    standard: int
    """The conventional port number, used when a process has its own host, container or simulated machine."""
    has_datagrams: bool = False
    is_inner: bool = False
    takes_list: bool = False
    scheme: str = ""
    """The prefix of the port's endpoint, such as `http://`, if clients take a URL."""


@dataclass(frozen=True, slots=True)
class StandardPort:
    """A port on which clients of the original system expect an endpoint. `orrery up --ports` serves it."""

    name: str
    """The port's name in `--ports`, such as `redis`."""
    endpoint: str
    number: int = 0
    """The conventional port number, or 0 if the port is served only when `--ports` gives it a number."""
    client_variable: str = ""
    """The variable from which the original system's clients read the number, if `orrery env` prints one."""
    address_file_setting: str = ""
    """The setting that names the file with the address at which a container publishes the port, if clients need it."""


@dataclass(frozen=True, slots=True)
class EnvironmentVariable:
    """An environment variable that gives clients a service's addresses or a fixed setting.

    If it has only a name, the service's `operations/environment.py` derives its value.
    """

    name: str
    endpoint: str = ""
    """The name of the service endpoint (its protocol) whose addresses the variable holds."""
    takes_all: bool = True
    """Whether the variable lists the addresses of all processes, instead of their one shared address."""
    value: str = ""
    """The variable's fixed value, if `endpoint` is not set."""
    file: Literal["", "ca", "certificate", "key"] = ""
    """The TLS file that the variable names. Set only in clusters that require client certificates."""
    secret: str = ""
    """The name of the setting whose secret, generated at the cluster's first start, this variable holds. A process
    reads the file named by `<setting>_file`.
    """
    has_credentials: bool = False
    """Whether the variable is a URL that includes root's name and token in a cluster with users."""
    login_setting: str = ""
    """The setting whose value, if it has one, the URL includes as the password of the user `default`."""
    is_token: bool = False
    """Whether the variable holds root's token. Set only in a cluster with users."""
    if_setting: str = ""
    """The boolean setting that must be true for the variable to be set, or empty if it is always set."""
    related: tuple[str, ...] = ()
    """The other variables with which the same clients select a server or an account. A trailing `*` marks a prefix."""
    equivalents: tuple[tuple[str, str], ...] = ()
    """Patterns for related variables, each with the value that replaces an inherited one, in the syntax of `[env]`.
    A loader of `.env` files would set a removed variable again.
    """


class DatabaseUrl(NamedTuple):
    """The form of the URLs that select one database of a server, and that imply the service's standard port."""

    scheme_prefix: str
    default_database: str = ""
    variable_words: tuple[str, ...] = ()
    """The words that stand for the server in the names of variables, such as PG in PGPORT."""
    variables: tuple[str, ...] = ()
    """The service's variables that name a database, and not only a server. The first one is the main URL."""


class ExampleClient(NamedTuple):
    """A program in a service's `examples`, with the options that it needs in a protected cluster."""

    program: str
    login: str
    """The options for root's login, in a cluster with users."""
    tls: str
    """The options for the files `{ca}`, `{certificate}` and `{key}`."""
    logs_in_with_certificate: bool = False
    with_password: tuple[str, str] | None = None
    """A regular expression for a part of the command, and its replacement if a `login_setting` has a value."""


AWS_ROOT_SERVICE = "objects"
"""The service that stores the root user's keys. The others with an AWS API read them from their section `aws`."""
AWS_ROOT_ACCESS_KEY = "orrery"
"""The root user's access key ID. It is not secret; the corresponding secret key is random."""
AWS_REGION = "us-east-1"
AWS_SHARED_REGIONS = "aws.shared_regions"
AWS_ROOT_SECRET = f"{AWS_ROOT_SERVICE}.root_secret_key"
_AWS_RELATED = (
    # Not all of AWS_*: applications keep their own settings there, such as AWS_STORAGE_BUCKET_NAME.
    *("AWS_ENDPOINT*", "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "AWS_USE_FIPS_ENDPOINT", "AWS_USE_DUALSTACK_ENDPOINT"),
    *("AWS_S3_ENDPOINT*", "AWS_SQS_ENDPOINT*", "AWS_DYNAMODB_ENDPOINT*", "AWS_STS_ENDPOINT*", "AWS_IAM_ENDPOINT*"),
    *("AWS_PROFILE", "AWS_DEFAULT_PROFILE", "AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"),
    *("AWS_ACCESS_KEY", "AWS_SECRET_KEY", "AWS_SESSION_TOKEN", "AWS_SECURITY_TOKEN", "AWS_CREDENTIAL_*"),
    # Clients assume AWS_ROLE_ARN only with the token file.
    *("AWS_WEB_IDENTITY_TOKEN_FILE", "AWS_CONTAINER_CREDENTIALS_*", "AWS_CONTAINER_AUTHORIZATION_*"),
    *("AWS_BEARER_TOKEN_*", "AWS_EC2_METADATA_SERVICE_*", "LOCALSTACK_HOST", "LOCALSTACK_HOSTNAME", "S3_ENDPOINT_URL"),
)
_AWS_EQUIVALENTS = (
    ("AWS_USE_*", "false"),
    ("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "false"),
    ("AWS_ENDPOINT*", "${AWS_ENDPOINT_URL}"),
    ("AWS_*_ENDPOINT", "${AWS_ENDPOINT_URL}"),
    ("AWS_*_ENDPOINT_URL", "${AWS_ENDPOINT_URL}"),
    ("S3_ENDPOINT_URL", "${AWS_ENDPOINT_URL}"),
)
AWS_CREDENTIALS = (
    EnvironmentVariable(
        "AWS_ACCESS_KEY_ID", value=AWS_ROOT_ACCESS_KEY, related=_AWS_RELATED, equivalents=_AWS_EQUIVALENTS
    ),
    EnvironmentVariable("AWS_SECRET_ACCESS_KEY", secret=AWS_ROOT_SECRET),
    EnvironmentVariable("AWS_REGION", value=AWS_REGION),
    # boto3 reads this variable.
    EnvironmentVariable("AWS_DEFAULT_REGION", value=AWS_REGION),
    EnvironmentVariable("AWS_CA_BUNDLE", file="ca"),
)
"""The variables of every service with an AWS API. All these services share the object store's root key."""

TOKEN_VARIABLE = "ORRERY_TOKEN"  # noqa: S105 - the name of the variable
"""The variable that holds a client's bearer token in a cluster with users."""
FAULT_VARIABLES = ("ORRERY_FAULTS_URL", "ORRERY_FAULTS_TOKEN")
"""The variables that hold the URL of the fault API, and the token that only this API accepts."""
CERTIFICATE_VARIABLES = ("ORRERY_CA_FILE", "ORRERY_CERTIFICATE_FILE", "ORRERY_KEY_FILE")
"""The variables that name a client's CA, certificate and key files. A secure cluster exports them for all services."""


@dataclass(frozen=True, slots=True)
class ExternalListener:
    """An external listener for services that advertise addresses to clients, because addresses differ inside and
    outside the container network.
    """

    listen: str
    """The setting that holds the listener's `host:port`."""
    advertise: str
    """The name of the setting that holds the address advertised to external clients."""
    standard: int
    """The standard port number, on which the listener runs inside a container."""


@dataclass(frozen=True, slots=True)
class ExternalSpec:
    """An installed server that a service runs as a `cluster.external.server.ExternalServer`.

    It uses real time, binds its own ports and needs its own image, so it is not part of `all` or of the simulator.
    """

    bin_dir_setting: str
    """The setting that names the installation, which `operations/installation.py` checks."""
    clock_setting: str
    """The Boolean setting with which the server's time follows `orrery clock`. Test clusters turn it on by default."""
    backup_port: str
    """The name of the port that serves backups."""
    has_replication: bool
    """Whether the servers of a fixed list of `members` elect a primary, which a member without data copies."""
    is_self_contained_alone: bool
    """Whether a single process runs without the service's `needs` and `extra_modules`."""
    reads_can_write: bool
    """Whether a request that the log shows as a read can change data, as a SELECT that calls a function can."""
    django_vendor: str
    """The `vendor` of Django's connections to the server, which the test fixtures close when a reset restarts it."""
    python_drivers: tuple[str, ...]
    """Parts of the module names of the drivers whose connections SQLAlchemy must then replace."""
    failure_pattern: str
    """A regular expression for the words of its drivers and of ORMs for a failed connection or transaction."""
    error_messages: Mapping[str, str]
    """The messages of common errors, by code. The request log has only the code, and most drivers print the message."""


Trait: TypeAlias = Literal["sql", "keys", "blobs", "pipelined", "stateless", "short-timeouts", "sdk-only"]
"""A property of a protocol or of its clients, on which `orrery explore` bases its plans and verdicts.

- sql: each write belongs to a transaction, and its statement can have a generated table name.
- keys: each resource is a key that can have a TTL. Its place in `operations/state.py` is `PROTOCOL:KEY`.
- blobs: each resource is a bucket or an object. An object that nothing refers to is harmless.
- pipelined: clients send several requests in one write to the socket.
- stateless: a new connection to the endpoint with the protocol's name can replace an open one, without a handshake.
- short-timeouts: by default, clients either give up within seconds, or never.
- sdk-only: only client libraries send it. Applications do not call it with plain HTTP or presigned URLs.
"""
OPTIONAL_PORTS = range(520, 1000)
"""The offsets from the port base that are reserved for optional services."""
ADMIN = PortSpec("admin.listen", 2, 2381)
MEMBERSHIP = PortSpec("membership.listen", 3, 2382, has_datagrams=True, is_inner=True)


@dataclass(frozen=True, slots=True)
class ServiceSpec:
    """A deployable service."""

    name: str
    service: str
    """The service's `cluster.service.Service` class, as `module:Class`."""
    config: str
    """The configuration class, as `module:Class`. The section named after the service has `listen` and `advertise`."""
    processes: int
    """The default number of processes in a cluster."""
    first_port: int
    """The offset of the service's first port from the cluster's port base. Each process uses ten ports."""
    standard_port: int
    """The conventional client port, used when a process has its own host."""
    endpoints: Mapping[str, str]
    """The protocols of the client port, each with the prefix that precedes its `host:port`."""
    room: int = 5
    """The number of processes that fit in the service's port range, which starts at `first_port`."""
    further_ports: tuple[int, ...] = ()
    """The offset of the first port of each further process, beyond those that fit in the service's port range."""
    more_ports: Mapping[str, PortSpec] = field(default_factory=dict)
    """Ports other than client, admin and membership, by name. Each non-internal port is also an endpoint."""
    outside: ExternalListener | None = None
    """The listener that serves a container's published client port, or None for the client port itself."""
    standard_ports: tuple[StandardPort, ...] = ()
    """The ports that `orrery up --ports` adds. Clients are given the first one of each endpoint."""
    aws_endpoint: str = ""
    """The endpoint that serves the service's AWS API, or empty if it has none."""
    has_members: bool = False
    """Whether the service is replicated, so that its processes know all members by their `peer` port."""
    has_placement: bool = False
    """Whether the replicas of the service's shards move between its members, so that no member needs to have all."""
    external: ExternalSpec | None = None
    """The installed server that each process supervises, if there is one."""
    real_time_uses: str = ""
    """The uses of time in the service's data that `orrery clock advance` does not move, or empty if there are none."""
    shares_name: bool = False
    """Whether applications may use the service's name in the registry, and its gateway paths and variables while the
    cluster lacks the service. Every new service of Orrery sets it, because an application may already use them.
    """
    shared_certificate: str = ""
    """The name of the certificate that all processes present, or empty if each has its own. A protocol with channel
    binding needs one if its nodes forward connections.
    """
    needs: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    """The required services, as a map from the setting that holds their addresses to (service, port name)."""
    stable_urls: Mapping[str, tuple[str, str]] = field(default_factory=dict)
    """The settings that hold the stable address of a required service in a local cluster, as (service, endpoint)."""
    aws_apis: Mapping[str, str] = field(default_factory=dict)
    """The AWS APIs that the service owns, as a map from the service name in their signatures to the endpoint."""
    aws_api_aliases: Mapping[str, str] = field(default_factory=dict)
    """The API in `aws_apis` that each further client of the AWS SDKs signs for."""
    aws_sdk_ids: tuple[str, ...] = ()
    """The suffixes of the AWS_ENDPOINT_URL_* variables that cannot direct the `aws` wrapper away from the service."""
    refers_to: tuple[str, ...] = ()
    """The services to which this service refers or delivers data. A backup reads them later than this service."""
    secret_files: tuple[str, ...] = ()
    """The settings (without the `_file` suffix) that name secret files that `orrery` commands modify."""
    local_settings: tuple[str, ...] = ()
    """Machine-specific settings other than listen addresses and files. A backup does not record them."""
    resource_kinds: tuple[str, ...] = ()
    """The keys of a project file's `[create]` whose resources `operations/resources.py` creates."""
    hold_setting: str = ""
    """The Boolean setting that holds the service's HTTP requests to applications. A restored local cluster has it."""
    test_settings: tuple[str, ...] = ()
    """The Boolean settings that are on by default in a temporary cluster."""
    proxies_http: bool = False
    """Whether it forwards HTTP requests of applications, including those of `--http`."""
    console: str = ""
    """The name of the setting that holds the URL of the cluster's console, or empty if there is none."""
    environment: tuple[EnvironmentVariable, ...] = ()
    """The variables that `orrery env` prints for clients."""
    database_url: DatabaseUrl | None = None
    aliases: tuple[str, ...] = ()
    """The names of the original systems, which commands and project files accept in place of the service's name."""
    alias_settings: Mapping[str, str] = field(default_factory=dict)
    """The boolean setting that an alias of the service turns on when it selects the service, by alias."""
    examples: tuple[str, ...] = ()
    """Example client commands. `{protocol}` is replaced by one process's address for that protocol."""
    example_client: ExampleClient | None = None
    command: str = ""
    """The one-line help of `orrery NAME`, if the service has that command (in `operations/command.py`)."""
    command_name: str = ""
    """The name of that command, if it differs from the service's."""
    is_optional: bool = False
    """Whether the service starts only when `--services` names it. Its ports lie within OPTIONAL_PORTS."""
    extra_modules: tuple[str, ...] = ()
    """Modules that only this service imports. The package's extra with the service's name installs them."""
    fixed_settings: tuple[str, ...] = ()
    """The configuration keys that determine where data is stored, and so cannot change while the service runs."""
    retention_settings: tuple[str, ...] = ()
    """The settings that limit how much data the service keeps, although their names do not mention retention."""
    protocols: str = ""
    """The main protocols by their usual names, which the console shows beside the service's name."""
    traits: Mapping[str, tuple[Trait, ...]] = field(default_factory=dict)
    """The traits of each protocol, by its name in the request log."""

    @property
    def stores_data(self) -> bool:
        """Whether each process has a data directory, which backups include."""
        return self.has_members or self.external is not None

    @property
    def has_leader(self) -> bool:
        """Whether one of the service's processes is the leader, and a majority must be running."""
        return self.has_members or self.has_external_replication

    @property
    def has_external_replication(self) -> bool:
        return self.external is not None and self.external.has_replication

    @property
    def is_self_contained_alone(self) -> bool:
        return self.external is not None and self.external.is_self_contained_alone

    @property
    def secrets(self) -> list[str]:
        return [variable.secret for variable in self.environment if variable.secret]

    def secret_file_setting(self, secret: str) -> str:
        """Returns the setting of this service that names the file of a secret."""
        is_shared = secret == AWS_ROOT_SECRET and self.name != AWS_ROOT_SERVICE
        return "aws.root_secret_key_file" if is_shared else f"{secret}_file"

    @property
    def shared_ports(self) -> dict[str, int]:
        """Returns the port offset, by port name, of each port that all processes on a machine share. These ports back
        the environment variables that hold a single address. The offsets count down from the first process's last port.
        """
        endpoints = [variable.endpoint for variable in self.environment if variable.endpoint and not variable.takes_all]
        names = dict.fromkeys(map(self.port_of_endpoint, endpoints))
        last_offset = self.first_port + 9  # Each process uses ten ports.
        return {name: last_offset - index for index, name in enumerate(names)}

    def default_address(self, port: str) -> str:
        """Returns the address on which a process without settings has the named port."""
        return f"127.0.0.1:{self.ports[port].standard}"

    @property
    def default_members(self) -> tuple[str, ...]:
        """The `members` of a replicated process without settings, which runs alone."""
        return (f"{self.name}-1={self.default_address('peer')}",)

    def port_of_endpoint(self, endpoint: str) -> str:
        """Returns the name of the port that serves an endpoint."""
        return endpoint if endpoint in self.more_ports else "client"

    @property
    def ports(self) -> dict[str, PortSpec]:
        """All ports by name, with the client port first."""
        client = PortSpec(f"{self.name}.listen", 0, self.standard_port)
        return {"client": client, **self.more_ports, "admin": ADMIN, "membership": MEMBERSHIP}
