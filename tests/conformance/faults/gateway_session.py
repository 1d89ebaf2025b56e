"""Calls S3 with boto3 for each line of JSON, and prints the result. Arguments: the URL, a certificate and its key."""

import json
import sys

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError


def main() -> None:
    url, certificate, key = sys.argv[1:]
    config = Config(retries={"total_max_attempts": 1}, client_cert=(certificate, key))
    s3 = boto3.client("s3", endpoint_url=url, config=config)
    for line in sys.stdin:
        operation, parameters = json.loads(line)
        try:
            response = getattr(s3, operation)(**parameters)
            result = response["Body"].read().decode() if "Body" in response else "ok"
        except ClientError as error:
            response, result = error.response, error.response["Error"]["Code"]
        except BotoCoreError as error:
            result = type(error).__name__
            response = None
        assert response is None or "x-orrery-fault" not in response["ResponseMetadata"]["HTTPHeaders"]
        print(result, flush=True)


if __name__ == "__main__":
    main()
