"""The user store, through `orrery users`, etcd's Auth API, IAM and Kafka's ACLs. Every process keeps a copy of it."""

import json

from confluent_kafka import admin

from cluster.pb.etcd.etcdserverpb import rpc_pb2 as pb
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import AuthStub
from tests.chaos.largest_inputs.clients import WAIT_S_MAX, Clients, Verify
from tests.chaos.largest_inputs.content import KIB, Content, assert_same


def write(clients: Clients, content: Content) -> Verify:
    auth = clients.grpc("ETCDCTL_ENDPOINTS", AuthStub)
    iam = clients.aws("iam", "AWS_ENDPOINT_URL")
    http = clients.http("ETCDCTL_ENDPOINTS")
    role = content.name(128)
    prefix = content.text(100 * KIB)
    clients.command("users", "roles", "add", role)
    clients.command("users", "grants", "add", role, "kv", "read", "--prefix", prefix)

    # The status 400 or 412 is the response to a repeated request.
    etcd_user = content.name(128)
    etcd_role = content.name(128)
    password = content.text(4 * KIB)
    http("POST", "/v3/auth/user/add", {"name": etcd_user, "password": password}, ignore=[400, 412])
    http("POST", "/v3/auth/role/add", {"name": etcd_role}, ignore=[400, 412])
    permission = {"key": b"a" + content.randbytes(380 * KIB), "range_end": b"b" + content.randbytes(380 * KIB)}
    auth.RoleGrantPermission(pb.AuthRoleGrantPermissionRequest(name=etcd_role, perm=permission))
    auth.UserGrantRole(pb.AuthUserGrantRoleRequest(user=etcd_user, role=etcd_role))

    iam_user = content.name(64)
    policies = {}
    iam.create_user(UserName=iam_user, ignore=["EntityAlreadyExists"])
    for _ in range(10):
        policy = {"Statement": [{"Sid": "", "Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}]}
        policy["Statement"][0]["Sid"] = content.text(20 * KIB - len(json.dumps(policy)))
        policies[name := content.name(128)] = policy
        iam.put_user_policy(UserName=iam_user, PolicyName=name, PolicyDocument=json.dumps(policy))

    topics = {content.name(249) for _ in range(1000)}
    principal = f"User:{content.name(117)}"
    access = (admin.ResourcePatternType.LITERAL, principal, "*", admin.AclOperation.READ, admin.AclPermissionType.ALLOW)
    kafka = admin.AdminClient(clients.kafka())
    bindings = [admin.AclBinding(admin.ResourceType.TOPIC, topic, *access) for topic in sorted(topics)]
    for result in kafka.create_acls(bindings, request_timeout=WAIT_S_MAX).values():
        result.result()

    def verify() -> None:
        assert clients.command("users", "grants", "list", role, "--json").count(prefix) == 1
        assert auth.Authenticate(pb.AuthenticateRequest(name=etcd_user, password=password)).token
        assert auth.UserGet(pb.AuthUserGetRequest(name=etcd_user)).roles == [etcd_role]
        (stored,) = auth.RoleGet(pb.AuthRoleGetRequest(role=etcd_role)).perm
        assert_same("the permission", {"key": stored.key, "range_end": stored.range_end}, permission)
        found = {name: iam.get_user_policy(UserName=iam_user, PolicyName=name)["PolicyDocument"] for name in policies}
        assert_same("policies", found, policies)
        kafka = admin.AdminClient(clients.kafka())
        acls = kafka.describe_acls(admin.AclBindingFilter(admin.ResourceType.TOPIC, None, *access)).result()
        assert_same("ACLs", {each.name for each in acls}, topics)

    return verify
