"""The `[aws]` configuration section of services that have an AWS API."""

import msgspec

from cluster.spec import AWS_ROOT_ACCESS_KEY


class AwsSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[aws]` configuration section: the root credentials and the regions of the service's AWS API."""

    root_access_key: str = AWS_ROOT_ACCESS_KEY
    """The access key ID of the root user."""
    root_secret_key: str = ""
    """The secret key of the root user. If it is empty, and neither users nor TLS are configured, signatures are not
    verified.
    """
    root_secret_key_file: str = ""
    """File that contains the root secret key, as an alternative to `root_secret_key`."""
    shared_regions: bool = False
    """Whether all regions share one namespace of queues, topics, tables and schedules, as in ElasticMQ."""
