"""The errors for requests that reach no owner. Only those that a retry can fix have a status that SDKs retry."""

from cluster.aws.apis import OWNERS
from cluster.aws.classifier import UNKNOWN_QUERY_API
from cluster.aws.protocols import AwsError


def unsupported_api(api: str) -> AwsError:
    """Returns the error for an API that Orrery does not have."""
    name = "the AWS API of this request" if api == UNKNOWN_QUERY_API else f"the AWS API '{api}'"
    return AwsError(
        "UnsupportedService",
        f"Orrery does not provide {name}. It provides {', '.join(sorted(OWNERS))}. "
        "Give this client another endpoint, for example with the variable AWS_ENDPOINT_URL_<SERVICE>.",
    )


def localstack_path() -> AwsError:
    """Returns the error for one of LocalStack's own SQS routes."""
    message = "Orrery does not provide LocalStack's routes under /_aws/sqs/. The request had no effect."
    return AwsError("UnsupportedOperation", message)


def unsigned_sts_request() -> AwsError:
    """Returns the error for an STS request without a signature, as those of federated logins are."""
    message = "An STS request must be signed. AssumeRoleWithWebIdentity and AssumeRoleWithSAML are not supported."
    return AwsError("MissingAuthenticationToken", message, 403)


def service_not_enabled(api: str) -> AwsError:
    """Returns the error for an API whose service is not part of the cluster."""
    service = OWNERS[api].service
    return AwsError(
        "ServiceNotEnabled",
        f"The AWS API '{api}' needs the service {service}, which this cluster does not run. "
        f"Add it with `orrery up --services {service}`.",
    )


def service_unavailable(api: str, cause: str) -> AwsError:
    """Returns the error for an API whose nodes do not respond."""
    service = OWNERS[api].service
    return AwsError(
        "ServiceUnavailable",
        f"The service {service}, which provides the AWS API '{api}', is unavailable: {cause}. "
        "See `orrery status`, and start stopped nodes with `orrery start NODE`.",
        503,
    )


def wrong_endpoint(url: str) -> AwsError:
    """Returns the error for an S3 request at another service's port. `url` is the address of an S3 port."""
    return AwsError(
        "WrongEndpoint",
        f"This port serves every AWS API except S3. Use AWS_ENDPOINT_URL from `orrery env`, or {url}.",
    )
