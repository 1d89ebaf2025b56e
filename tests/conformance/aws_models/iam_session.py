"""Calls each operation of IAM and STS. Roles and user policies need a cluster with users, which has ORRERY_TOKEN."""

import os

from tests.conformance.aws_models.recorder import Recorder

USER = {"UserName": "ann"}
POLICY = '{"Statement": {"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}}'

if __name__ == "__main__":
    recorder = Recorder()
    iam = recorder.client("iam")
    sts = recorder.client("sts")
    sts.get_caller_identity()
    sts.get_session_token()
    sts.assume_role(RoleArn="arn:aws:iam::000000000000:role/reader", RoleSessionName="test")
    iam.create_user(**USER)
    assert iam.get_user(**USER)["User"]["Arn"] == "arn:aws:iam::000000000000:user/ann"
    assert iam.get_user()["User"]["UserName"] == "root"
    iam.list_users()
    key = iam.create_access_key(**USER)["AccessKey"]
    iam.list_access_keys(**USER)
    if "ORRERY_TOKEN" in os.environ:
        iam.put_user_policy(**USER, PolicyName="read", PolicyDocument=POLICY)
        iam.get_user_policy(**USER, PolicyName="read")
        iam.list_user_policies(**USER)
        iam.delete_user_policy(**USER, PolicyName="read")
    iam.delete_access_key(**USER, AccessKeyId=key["AccessKeyId"])
    iam.delete_user(**USER)
    recorder.print_report()
