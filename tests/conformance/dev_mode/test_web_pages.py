"""Foreign web pages cannot reach a development cluster."""

from urllib.parse import urlsplit

import pytest

from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory
from tests.conformance.dev_mode.cluster import AwsCluster, send

FOREIGN = "https://foreign.example"
SIGNED = {"authorization": "AWS any:signature"}


@pytest.fixture(scope="module")
def urls(dev: AwsCluster) -> list[str]:
    """A URL that responds with 200 at each kind of HTTP port, directly and through the gateway."""
    nodes = {node.service.name: node for node in cluster_nodes(ClusterDirectory(str(dev.folder)).require_state())}
    return [
        *(f"{dev.url(api)}/_localstack/health" for api in ("s3", "sqs", "dynamodb")),
        dev.url("s3"),
        f"{dev.url('sqs')}/?Action=ListQueues",
        f"http://{nodes['kv'].address('client')}/version",
        f"http://{nodes['registry'].address('client')}/v1/catalog/services",
        f"http://{nodes['tables'].address('iceberg')}/v1/config",
        f"http://{nodes['kv'].address('admin')}/info",
        f"{dev.env['ORRERY_GATEWAY_URL']}/kv/version",
    ]


def statuses(urls: list[str], **headers: str) -> list[int]:
    return [send(url, **(SIGNED if urlsplit(url).path == "" else {}), **headers).status for url in urls]


@pytest.mark.parametrize(
    "host",
    ["localstack:4566", "10.1.2.3", "host.docker.internal", "a.tunnel.example", "localhost.localstack.cloud:4566"],
)
def test_local_and_allowed_hosts_are_served(urls: list[str], host: str) -> None:
    assert statuses(urls, host=host) == [200] * len(urls)
    assert statuses(urls, host=host, origin=f"http://{host}") == [200] * len(urls)


@pytest.mark.parametrize("host", ["foreign.example", "localhost.localstack.cloud.foreign.example"])
def test_foreign_hosts_are_rejected(urls: list[str], host: str) -> None:
    assert statuses(urls, host=host) == [421] * len(urls)


@pytest.mark.parametrize("origin", [FOREIGN, "null", "http://203.0.113.5", "https://a.app.example.foreign.example"])
def test_foreign_origins_are_rejected(urls: list[str], origin: str) -> None:
    assert statuses(urls, origin=origin) == [403] * len(urls)


def test_an_allowed_origin_can_read_responses(urls: list[str]) -> None:
    origin = "https://a.app.example"
    assert statuses(urls, origin=origin) == [200] * len(urls)
    for url in urls:
        for method in ("OPTIONS", "GET"):
            assert send(url, method, origin=origin).headers["access-control-allow-origin"] == origin


def test_an_image_of_another_site_cannot_perform_an_action(dev: AwsCluster) -> None:
    url = f"{dev.url('sqs')}/?%41ction=ListQueues"
    assert send(url, sec_fetch_site="cross-site").status == 403
    assert send(url, user_agent="Mozilla/5.0").status == 403
    assert send(url, user_agent="Mozilla/5.0", sec_fetch_site="none").status == 200


def test_a_forwarded_request_keeps_its_origin(dev: AwsCluster) -> None:
    call = {"x_amz_target": "DynamoDB_20120810.ListTables", "host": "files.localhost"}
    call["authorization"] = "AWS4-HMAC-SHA256 Credential=x/20200101/local/dynamodb/aws4_request, Signature=0"
    for url in (dev.url("s3"), dev.env["ORRERY_GATEWAY_URL"]):
        assert "dev.allowed_origins" in send(url, "POST", b"{}", origin=FOREIGN, **call).text
        assert send(url, "POST", b"{}", origin="https://a.app.example", **call).status == 200
    assert send(f"{dev.url('s3')}/000000000000/jobs?Action=PurgeQueue", origin=FOREIGN).status == 403


def test_cors_rules_open_only_their_bucket(dev: AwsCluster) -> None:
    s3 = dev.client("s3")
    url = dev.url("s3")
    for name in ("open", "closed"):
        s3.create_bucket(Bucket=name)
        s3.put_object(Bucket=name, Key="a", Body=b"text")
    rule = {"AllowedOrigins": [FOREIGN], "AllowedMethods": ["GET", "PUT"], "AllowedHeaders": ["*"]}
    s3.put_bucket_cors(Bucket="open", CORSConfiguration={"CORSRules": [rule]})
    page = {"origin": FOREIGN, **SIGNED}
    assert send(f"{url}/open/b", "OPTIONS", origin=FOREIGN, access_control_request_method="PUT").status == 200
    assert send(f"{url}/open/b", "PUT", b"new", **page).headers["access-control-allow-origin"] == FOREIGN
    for host in ("open.localhost", "open.s3.localhost.localstack.cloud:4566"):
        assert send(f"{url}/b", host=host, **page).text == "new"
    assert send(f"{url}/open/b", "DELETE", **page).status == 403
    assert send(f"{url}/open?cors", "PUT", b"", **page).status == 403
    assert send(f"{url}/open/b", "PUT", b"", x_amz_copy_source="closed/a", **page).status == 403
    assert send(f"{url}/closed/a", **page).status == 403
    assert send(f"{url}/closed/a", origin="http://localhost:3000", **SIGNED).status == 200


def test_a_stored_page_is_a_foreign_page(dev: AwsCluster) -> None:
    s3 = dev.client("s3")
    url = dev.url("s3")
    s3.create_bucket(Bucket="pages")
    s3.put_object(Bucket="pages", Key="a", Body=b"<script></script>", ContentType="application/pdf")
    assert "content-security-policy" not in send(f"{url}/pages/a", **SIGNED).headers
    policy = send(f"{url}/pages/a?response-content-type=text/html", **SIGNED).headers["content-security-policy"]
    assert policy.startswith("sandbox ")
    assert "allow-same-origin" not in policy
    assert send(f"{url}/pages/a", origin="null", **SIGNED).status == 403


@pytest.mark.parametrize("api", ["s3", "sqs", "dynamodb"])
def test_a_local_page_that_is_not_listed_gets_no_cors_headers(dev: AwsCluster, api: str) -> None:
    for method in ("OPTIONS", "GET", "POST"):
        response = send(dev.url(api), method, origin="http://localhost:5173", access_control_request_method="POST")
        assert "access-control-allow-origin" not in response.headers


@pytest.mark.parametrize("target", ["k" * 1025, "key?versionId=malformed"], ids=["long key", "version ID"])
def test_an_invalid_object_address_gets_status_400(dev: AwsCluster, target: str) -> None:
    assert send(f"{dev.url('s3')}/bucket/{target}", **SIGNED).status == 400
