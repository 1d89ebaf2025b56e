"""Creates clients from the `AWS_...` environment variables that S3 tools read and `orrery env` prints."""

import ssl
from collections.abc import Mapping

from cluster.clients.objects.client import ATTEMPTS_MAX, S3Client
from net.http import HttpClient, parse_url
from net.s3.signature import Credentials
from runtime import Clock, Net


def s3_client(
    variables: Mapping[str, str], http: HttpClient, clock: Clock, *, attempts_max: int = ATTEMPTS_MAX
) -> S3Client:
    """Returns a client for the endpoint in AWS_ENDPOINT_URL."""
    key = variables.get("AWS_ACCESS_KEY_ID")
    secret = variables.get("AWS_SECRET_ACCESS_KEY")
    credentials = Credentials(key, secret, variables.get("AWS_SESSION_TOKEN", "")) if key and secret else None
    region = variables.get("AWS_REGION") or variables.get("AWS_DEFAULT_REGION") or "us-east-1"
    return S3Client(
        http, parse_url(variables["AWS_ENDPOINT_URL"]), credentials, clock, region=region, attempts_max=attempts_max
    )


def create_http_client(variables: Mapping[str, str], net: Net) -> HttpClient:
    """Returns an HTTP client that also trusts the certificate authority in AWS_CA_BUNDLE."""
    tls = ssl.create_default_context()
    if authority := variables.get("AWS_CA_BUNDLE"):
        tls.load_verify_locations(authority)
    return HttpClient(net, tls=tls)
