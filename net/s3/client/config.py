"""Endpoints and credentials, and the botocore client for them.

botocore has three ways to contact a metadata service: the instance and container credential providers, roles whose
`credential_source` names one of them, and `defaults_mode = auto`. `_create_session` removes all three, and every client
is created from it. An endpoint is required, so the default configuration contacts no host at all.
"""

import ipaddress
import os
import ssl
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import closing, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import botocore.session
from botocore import UNSIGNED, credentials, httpsession, loaders
from botocore.config import Config
from botocore.exceptions import BotoCoreError

from net.http import Url, parse_url
from net.s3.client.botocore_hooks import register_hooks
from net.s3.client.errors import StoreConfigError
from net.s3.signature import Credentials

ENDPOINT_VARIABLES = ("AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL")
"""The environment variables that may hold the S3 endpoint. The first one that is set takes precedence."""
DEFAULT_REGION = "us-east-1"
ATTEMPTS_MAX = 6
CONNECT_TIMEOUT_S = 10.0
READ_TIMEOUT_S = 60.0
_LOADER = loaders.Loader()
"""The botocore data loader, shared between sessions so that the S3 service model is parsed only once."""
_UNSUPPORTED_PROFILE_KEYS = ("role_arn", "sso_session", "sso_start_url", "login_session")


@dataclass(frozen=True, slots=True)
class StoreConfig:
    """The address of an S3 store and the credentials for it."""

    endpoint: Url
    """The endpoint URL of the S3 store, which may include a path. Bucket names are appended to it."""
    key: Credentials | None = field(default=None, repr=False)
    uses_profile: bool = False
    """Whether the AWS profile supplies the credentials if `key` is None. Otherwise requests are anonymous."""
    region: str = DEFAULT_REGION
    ca_file: str = ""
    """Certificate authorities to trust in addition to the system's."""

    @property
    def url(self) -> str:
        """The S3 endpoint URL, without a trailing slash."""
        return f"{self.endpoint.scheme}://{self.endpoint.authority}{self.endpoint.target.rstrip('/')}"


def config_from_variables(variables: Mapping[str, str]) -> StoreConfig:
    """Reads the `AWS_*` variables, which must name an endpoint. Raises StoreConfigError."""
    name = next(name for name in ENDPOINT_VARIABLES if variables.get(name))
    return _build_config(name, variables[name], variables, {})


def config_from_shell() -> StoreConfig:
    """Reads the environment and then the shared AWS config file, as the AWS CLI does. Raises StoreConfigError."""
    with _as_config_errors():
        session = _create_session(uses_profile=True)
        profile = session.get_scoped_config()
        all_services = session.full_config.get("services", {})
        profile_services = all_services.get(profile.get("services"), {})
        s3_section = profile_services.get("s3")
    candidates = [(name, os.environ.get(name)) for name in ENDPOINT_VARIABLES]
    candidates += [
        ("endpoint_url in the AWS config file", section.get("endpoint_url"))
        for section in (s3_section, profile)
        if isinstance(section, dict)
    ]
    for origin, endpoint in candidates:
        if endpoint:
            return _build_config(origin, endpoint, os.environ, profile, uses_profile=True)
    raise StoreConfigError(
        "no S3 endpoint is configured: set AWS_ENDPOINT_URL_S3 or AWS_ENDPOINT_URL,"
        " for AWS to https://s3.REGION.amazonaws.com",
    )


def _build_config(
    origin: str, endpoint: str, variables: Mapping[str, str], profile: Mapping[str, str], *, uses_profile: bool = False
) -> StoreConfig:
    try:
        url = parse_url(endpoint)
        if "?" in url.target:
            raise ValueError("the URL has a query")
    except ValueError as error:
        raise StoreConfigError(f"{origin} is not a valid endpoint: {error}") from error
    key_id = variables.get("AWS_ACCESS_KEY_ID")
    secret = variables.get("AWS_SECRET_ACCESS_KEY")
    if bool(key_id) != bool(secret):
        raise StoreConfigError("AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY must be set together")
    key = Credentials(key_id, secret, variables.get("AWS_SESSION_TOKEN", "")) if key_id and secret else None
    unsupported = [name for name in _UNSUPPORTED_PROFILE_KEYS if name in profile]
    if key is None and unsupported:
        raise StoreConfigError(
            f"the AWS profile uses {unsupported[0]}, which is not supported:"
            ' run `eval "$(aws configure export-credentials --format env)"`, or use credential_process',
        )
    region = variables.get("AWS_REGION") or variables.get("AWS_DEFAULT_REGION") or profile.get("region")
    ca_file = variables.get("AWS_CA_BUNDLE") or profile.get("ca_bundle", "")
    return StoreConfig(url, key, uses_profile, region or DEFAULT_REGION, ca_file)


@contextmanager
def botocore_client(config: StoreConfig, connections: int) -> Iterator[Any]:
    """Yields a thread-safe S3 client. Raises StoreConfigError."""
    with _trusted_authorities(config) as ca_file:
        with _as_config_errors():
            session = _create_session(uses_profile=config.uses_profile)
            if config.key is not None:
                session.set_credentials(config.key.id, config.key.secret, config.key.token or None)
            options = Config(
                signature_version=UNSIGNED if session.get_credentials() is None else "s3v4",
                s3={"addressing_style": "path", "use_accelerate_endpoint": False},
                use_dualstack_endpoint=False,
                use_fips_endpoint=False,
                retries={"mode": "standard", "total_max_attempts": ATTEMPTS_MAX},
                connect_timeout=CONNECT_TIMEOUT_S,
                read_timeout=READ_TIMEOUT_S,
                max_pool_connections=connections,
                proxies={} if _is_loopback(config.endpoint.host) else None,
                # Many stores reject the checksum trailers that botocore sends by default. Uploads carry Content-MD5.
                request_checksum_calculation="when_required",
                response_checksum_validation="when_required",
            )
            client = session.create_client("s3", config.region, endpoint_url=config.url, verify=ca_file, config=options)
        register_hooks(client.meta.events, config.endpoint, ATTEMPTS_MAX)
        with closing(client):
            yield client


def _create_session(*, uses_profile: bool) -> Any:
    """Returns a botocore session that never contacts an instance metadata service for credentials."""
    # A store with its own key does not depend on the user's profile, which may be missing or invalid.
    # botocore defines a variable as (config file key, environment variable, default, conversion function).
    empty_file = (None, None, os.devnull, None)
    unset = (None, None, None, None)
    isolated = {"config_file": empty_file, "credentials_file": empty_file, "profile": unset}
    session = botocore.session.Session(None if uses_profile else isolated)
    session.register_component("data_loader", _LOADER)
    session.set_config_variable("defaults_mode", "legacy")
    session.set_config_variable("csm_enabled", False)
    profile = session.get_config_variable("profile") or "default"
    providers = [
        credentials.SharedCredentialProvider(session.get_config_variable("credentials_file"), profile),
        credentials.ProcessProvider(profile, lambda: session.full_config),
        credentials.ConfigProvider(session.get_config_variable("config_file"), profile),
    ]
    session.register_component("credential_provider", credentials.CredentialResolver(providers))
    return session


@contextmanager
def _trusted_authorities(config: StoreConfig) -> Iterator[str]:
    """Yields the path of a CA bundle. A configured bundle extends the system's, where botocore would replace it:
    `orrery env` sets AWS_CA_BUNDLE to the cluster's own authority, and other stores must remain reachable.
    """
    system = ssl.get_default_verify_paths().cafile or httpsession.get_cert_path(True)
    if not config.ca_file or config.endpoint.scheme != "https":
        yield system
        return
    try:
        extra = Path(config.ca_file).read_bytes()
    except OSError as error:
        raise StoreConfigError(f"cannot read the CA bundle: {error}") from error
    with tempfile.NamedTemporaryFile(prefix="orrery-ca-", suffix=".pem") as bundle:
        bundle.write(Path(system).read_bytes() + b"\n" + extra)
        bundle.flush()
        yield bundle.name


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


@contextmanager
def _as_config_errors() -> Iterator[None]:
    try:
        yield
    except (BotoCoreError, OSError, ValueError) as error:
        raise StoreConfigError(f"invalid AWS configuration: {error}") from error
