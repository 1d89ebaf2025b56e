"""Lifecycle rules and Lua libraries that release 0.4 stored, and that the current code treats differently."""

import json
from contextlib import closing

import botocore.session
import hiredis
import pytest

from tests.conformance.clusters import ORRERY, OrreryCluster, wait_for
from tests.upgrade.release import make_release, release_skip_reason
from tests.upgrade.test_cache import Connection

RELEASE = "0.4"
SERVICES = "objects,cache"
OPTIONS = ("--profile", "small")
RULES = [
    {"ID": name, "Status": "Enabled", "Filter": {"Prefix": f"{name}/"}, "Expiration": {"Days": 1}}
    for name in ("misspelled", "valid")
]
LIBRARIES = {
    "varargs": "local function f(a, b, c, d, ...) return d end "
    "redis.register_function('f', function() return f(1, 2, 3, 4) end)",
    "pattern": "string.find('a', ('a?'):rep(6000)) redis.register_function('g', function() return 1 end)",
}

pytestmark = pytest.mark.timeout(400)


def connect(env):
    return botocore.session.Session().create_client(
        "s3",
        endpoint_url=env["AWS_ENDPOINT_URL"],
        region_name="us-east-1",
        aws_access_key_id=env["AWS_ACCESS_KEY_ID"],
        aws_secret_access_key=env["AWS_SECRET_ACCESS_KEY"],
    )


def redis(env, *arguments):
    with closing(Connection(env["REDIS_URL"])) as connection:
        return connection.pipeline(arguments)[0]


def misspell_prefix(params, **_):
    params["body"] = params["body"].replace(b"<Prefix>misspelled/</Prefix>", b"<prefix>misspelled/</prefix>")


@pytest.fixture(scope="module")
def env(tmp_path_factory):
    if reason := release_skip_reason(RELEASE):
        pytest.skip(reason)
    folder = tmp_path_factory.mktemp("cluster")
    release = make_release(RELEASE)
    with closing(OrreryCluster(folder, services=SERVICES, options=OPTIONS, orrery=release.orrery)) as cluster:
        env = json.loads(cluster.command("env", "--json"))
        s3 = connect(env)
        s3.meta.events.register_first("before-call.s3.PutBucketLifecycleConfiguration", misspell_prefix)
        s3.create_bucket(Bucket="rules")
        s3.put_bucket_lifecycle_configuration(Bucket="rules", LifecycleConfiguration={"Rules": RULES})
        for name, code in LIBRARIES.items():
            assert redis(env, "FUNCTION", "LOAD", f"#!lua name={name}\n{code}") == name.encode()
        assert redis(env, "SET", "key", "value") == b"OK"
        cluster.command("down")

        cluster.orrery = ORRERY
        cluster.command("up", "--services", SERVICES, "--port-base", str(cluster.port_base), "--detach", *OPTIONS)
        wait_for("the cache has its data", lambda: redis(env, "GET", "key") == b"value", 60)
        yield env


def test_writing_an_invalid_rule_back_does_not_expire_other_objects(env):
    s3 = connect(env)
    rules = s3.get_bucket_lifecycle_configuration(Bucket="rules")["Rules"]
    assert rules == [RULES[0] | {"Status": "Disabled", "Filter": {}}, RULES[1]]
    s3.put_bucket_lifecycle_configuration(Bucket="rules", LifecycleConfiguration={"Rules": rules})
    assert "Expiration" not in s3.put_object(Bucket="rules", Key="other")
    assert "Expiration" in s3.put_object(Bucket="rules", Key="valid/a")


def test_libraries_keep_their_source_and_work_within_the_limits(env):
    assert redis(env, "FCALL", "f", "0") == 4
    assert isinstance(redis(env, "FCALL", "g", "0"), hiredis.ReplyError)
    sources = {library[-1] for library in redis(env, "FUNCTION", "LIST", "WITHCODE")}
    assert sources == {f"#!lua name={name}\n{code}".encode() for name, code in LIBRARIES.items()}
