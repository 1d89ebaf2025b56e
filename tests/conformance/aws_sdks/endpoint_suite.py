"""The checks of the single AWS endpoint that are too slow for CI. `make aws-sdk-tests` runs them."""

import json
import uuid
from contextlib import closing, suppress
from functools import partial

import botocore.session
import pytest
from botocore import xform_name
from botocore.exceptions import BotoCoreError, ClientError
from botocore.utils import ArgumentGenerator

from cluster.aws.apis import OWNERS
from tests.conformance.aws_endpoint.deployment import ENDPOINTS, Deployment, check_long_polls
from tests.conformance.clusters import wait_for

ENDPOINT, GATEWAY = ENDPOINTS
NOT_CALLABLE = ("sso", "cloudfront-keyvaluestore")
"""The APIs without a signed operation that botocore sends to a custom endpoint."""


@pytest.fixture(scope="module")
def aws(tmp_path_factory):
    with closing(Deployment(tmp_path_factory.mktemp("endpoint"), "objects,broker,gateway")) as deployment:
        yield deployment


def first_error(client):
    """Returns the error of the first signed operation that botocore can send to the client's endpoint, or None."""
    model = client.meta.service_model

    def require_own_endpoint(request, **_):
        if not request.url.startswith(client.meta.endpoint_url):
            raise BotoCoreError

    client.meta.events.register("before-send", require_own_endpoint)
    for operation in map(model.operation_model, model.operation_names):
        if operation.auth_type == "none" or operation.auth == ["smithy.api#noAuth"] or operation.has_event_stream_input:
            continue
        shape = operation.input_shape
        generate = ArgumentGenerator(use_member_names=True).generate_skeleton
        parameters = {key: generate(shape.members[key]) for key in shape.required_members} if shape else {}
        try:
            with suppress(BotoCoreError, TypeError):  # The generator has no values for blobs.
                getattr(client, xform_name(operation.name))(**parameters)
        except ClientError as error:
            return error.response
    return None


def test_botocore_parses_the_error_of_every_other_api(aws):
    wrong = {}
    checked = 0
    for name in aws.session.get_available_services():
        model = aws.session.get_service_model(name)
        is_signed = name not in NOT_CALLABLE and model.metadata.get("signatureVersion") != "bearer"
        if is_signed and model.signing_name not in OWNERS:
            for endpoint in ENDPOINTS:
                options = {"attempts": 3, "parameter_validation": False, "inject_host_prefix": False}
                response = first_error(aws.client(name, endpoint, **options)) or {"Error": {}}
                error = response["Error"]
                checked = checked + 1
                is_named = error.get("Code") == "UnsupportedService" and "Orrery does not" in error["Message"]
                if not is_named or response["ResponseMetadata"]["RetryAttempts"]:
                    wrong[name, endpoint] = error
        if checked % 40 == 0:
            aws.session = botocore.session.Session()  # A session keeps every model in memory.
    assert not wrong
    assert checked > 800


@pytest.mark.parametrize("endpoint", ENDPOINTS)
def test_long_polls(aws, endpoint):
    check_long_polls(aws, endpoint, 2000)


@pytest.mark.parametrize("fault", ["kill", "pause", "partition"])
def test_failover(aws, fault):
    url = aws.client("sqs", ENDPOINT, attempts=5).create_queue(QueueName=uuid.uuid4().hex)["QueueUrl"]
    aws.command(fault, "broker-2")
    try:
        for number in range(12):  # Each client has its own connection, and may be assigned any node.
            aws.client("sqs", ENDPOINT, attempts=5).send_message(QueueUrl=url, MessageBody=str(number))
    finally:
        aws.command(*{"kill": ("start", "broker-2"), "pause": ("resume", "broker-2")}.get(fault, ("heal", "--all")))


def test_an_added_service_becomes_reachable_and_a_stopped_one_is_named(aws):
    aws.command("up", "--services", "documents", "--detach")
    item = {"id": {"S": "a"}, "text": {"S": "x" * 300_000}}
    for endpoint in ENDPOINTS:
        dynamodb = aws.client("dynamodb", endpoint, attempts=5)
        table = uuid.uuid4().hex
        dynamodb.create_table(
            TableName=table,
            KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
            AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
            BillingMode="PAY_PER_REQUEST",
        )
        dynamodb.get_waiter("table_exists").wait(TableName=table, WaiterConfig={"Delay": 1})
        dynamodb.put_item(TableName=table, Item=item)
        assert dynamodb.get_item(TableName=table, Key={"id": item["id"]}, ConsistentRead=True)["Item"] == item
    aws.command("kill", "documents-1", "documents-2", "documents-3")
    for endpoint in ENDPOINTS:
        with pytest.raises(ClientError, match=r"\(ServiceUnavailable\).*documents"):
            aws.client("dynamodb", endpoint).list_tables()


def test_a_cluster_without_objects(tmp_path):
    with closing(Deployment(tmp_path, "broker,documents,gateway", "--profile", "small")) as aws:
        for endpoint in ENDPOINTS:
            assert aws.client("dynamodb", endpoint).list_tables()["TableNames"] == []
            assert aws.client("sts", endpoint).get_caller_identity()["Account"]
            with pytest.raises(ClientError, match=r"ServiceNotEnabled.*--services objects"):
                aws.client("s3", endpoint).list_buckets()
        assert aws.request(GATEWAY, "GET", "/photos/key").body == b"no route matches this request\n"


@pytest.mark.parametrize("endpoint", ENDPOINTS)
def test_forwarding_adds_no_identity_in_a_secure_cluster_with_users(tmp_path, endpoint):
    with closing(Deployment(tmp_path, "objects,broker,gateway", "--secure", "--users")) as aws:
        # The gateway requires a certificate. Root's must not stand in for a signature.
        sqs = partial(
            aws.client, "sqs", endpoint, client_cert=(aws.env["ORRERY_CERTIFICATE_FILE"], aws.env["ORRERY_KEY_FILE"])
        )
        assert sqs().create_queue(QueueName="jobs")["QueueUrl"].startswith("https://")
        unsigned = sqs(signature_version=botocore.UNSIGNED)
        with pytest.raises(ClientError, match="MissingAuthenticationToken"):
            unsigned.list_queues()
        user = json.loads(aws.command("users", "add", "ann", "--json"))
        aws.env |= {"AWS_ACCESS_KEY_ID": user["access_key_id"], "AWS_SECRET_ACCESS_KEY": user["secret_access_key"]}

        def is_denied():
            with pytest.raises(ClientError) as caught:
                sqs().delete_queue(QueueUrl="jobs")
            return caught.value.response["Error"]["Code"] == "AccessDenied"

        wait_for("the broker knows the user", is_denied, 20)
        assert aws.logged("sqs:DeleteQueue")[-1]["user"] == "ann"
