"""The responses of SQS, DynamoDB, DynamoDB Streams and Scheduler have the members of botocore's models."""

from collections.abc import Iterator
from contextlib import closing

import botocore.session
import pytest

from services.documents.requests.dispatch import TARGETS
from tests.conformance.aws_models.comparison import check_session
from tests.conformance.clients import clients_skip_reason
from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.conformance.s3.conftest import env_variables

pytestmark = pytest.mark.timeout(300)
SESSIONS = "tests.conformance.aws_models"

SQS_EXCEPTIONS = {
    "AWS also omits these lists if they are empty": "*Batch.Failed is required, *Batch.Successful is required",
    "The model reserves them for future use": "*.BinaryListValues, *.StringListValues",
    "Only a failed task has it": "ListMessageMoveTasks.Results.FailureReason",
}
SCHEDULER_EXCEPTIONS = {
    "These targets are rejected": "*.EcsParameters, *.EventBridge*Parameters, *.SageMakerPipelineParameters",
}
DYNAMODB_EXCEPTIONS = {
    "The session stores only strings": "*.N, *.B, *.SS, *.NS, *.BS, *.M, *.L, *.NULL, *.BOOL",
    "AWS reports the kind of capacity only for transactions": ", ".join(
        f"{operation}.ConsumedCapacity*.{kind}CapacityUnits"
        for operation in ("*Item", "Query", "Scan", "*Statement")
        for kind in ("Read", "Write")
    ),
    "A transaction reports one kind of capacity": """
        TransactGetItems.*.WriteCapacityUnits, TransactWriteItems.*.ReadCapacityUnits,
        ExecuteTransaction.*SecondaryIndexes.ReadCapacityUnits""",
    "Reads by key use no index": "*GetItem*.ConsumedCapacity.*SecondaryIndexes",
    "Global tables are rejected": """
        *.Replicas, *.GlobalTableVersion, *.GlobalTableWitnesses, *.GlobalTableSettingsReplicationMode,
        *.MultiRegionConsistency, *.DisassociationProtectionEnabled""",
    "Vector indexes are rejected": "*.VectorIndexes",
    "Tables are never restored": "*.RestoreSummary, *.EarliestRestorableDateTime, *.LatestRestorableDateTime",
    "No encryption key can become inaccessible": "*.ArchivalSummary, *.InaccessibleEncryptionDateTime",
    "AWS sends them only after such a change, whose time is not recorded": """
        *.LastIncreaseDateTime, *.LastDecreaseDateTime, *.TableClassSummary.LastUpdateDateTime""",
    "Only an index that is being added has it": "*.GlobalSecondaryIndexes.Backfilling",
    "AWS omits the schema of a table that it deletes": """
        DeleteTable.*.AttributeDefinitions, DeleteTable.*.KeySchema, DeleteTable.*SecondaryIndexes,
        DeleteTable.*.CreationDateTime""",
    "All tags fit on one page": "ListTagsOfResource.NextToken",
    "The session splits no shard": "DescribeStream.*.ParentShardId, DescribeStream.*.LastEvaluatedShardId",
    "Only the deletion of an expired item has it": "GetRecords.Records.userIdentity",
}


@pytest.fixture(scope="module")
def variables(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, str]]:
    if reason := orrery_skip_reason() or clients_skip_reason():
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("cluster")
    options = ("--profile", "small")
    with closing(OrreryCluster(folder, services="broker,documents,scheduler", options=options)) as cluster:
        yield env_variables(cluster) | {"AWS_EC2_METADATA_DISABLED": "true"}


@pytest.mark.parametrize(("service", "exceptions"), [("sqs", SQS_EXCEPTIONS), ("scheduler", SCHEDULER_EXCEPTIONS)])
def test_a_complete_api(variables: dict[str, str], service: str, exceptions: dict[str, str]) -> None:
    operations = botocore.session.get_session().get_service_model(service).operation_names
    check_session(f"{SESSIONS}.{service}_session", variables, operations, exceptions)


def test_dynamodb_and_its_streams(variables: dict[str, str]) -> None:
    operations = [target.partition(".")[2] for target in TARGETS]
    check_session(f"{SESSIONS}.dynamodb_session", variables, operations, DYNAMODB_EXCEPTIONS)
