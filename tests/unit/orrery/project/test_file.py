"""Parsing a project file, and combining it with the command line."""

import random
import re
import textwrap
from contextlib import suppress
from pathlib import Path

import pytest

from orrery.main import main
from orrery.project.file import load_project, parse_project
from orrery.project.options import check_project, combine_options
from plugin.client_variables import without_redirections
from plugin.errors import OperatorError
from plugin.resources import Bucket, Queue, Topic
from tests.unit.orrery.project.decisions import decide

FILE = """\
services = ["redis", "s3", "sqs", "kafka"]
profile = "small"
dev = true
ports = { redis = 6380, s3 = false }

[create]
buckets = ["uploads", { name = "assets", public = true }]
queues = [{ name = "jobs", attributes = { VisibilityTimeout = 5 } }]
topics = [{ name = "orders", partitions = 3, config = { cleanup.policy = "compact" } }]
commands = ['''
echo é''']

[hosts]
Cache = { redis = [6379, 6380] }
"files.internal" = { s3 = 9000 }

[env]
BROKER = "${REDIS_URL}/1"
WORKERS = 2

[settings]
"redis.log.level" = "debug"
broker.log.level = "warning"
"""


def test_all_keys():
    project = parse_project(FILE)
    check_project(project)
    assert (project.services, project.profile, project.dev) == (["cache", "objects", "broker"], "small", True)
    assert project.ports == {"redis": [6380], "s3": []}
    assert list(project.resources.values()) == [
        Bucket("uploads"),
        Bucket("assets", public=True),
        Queue("jobs", {"VisibilityTimeout": 5}),
        Topic("orders", 3, {"cleanup": {"policy": "compact"}}),
    ]
    assert project.commands == ["echo é"]
    assert project.hosts == {"cache": {"redis": [6379, 6380]}, "files.internal": {"s3": [9000]}}
    assert project.env == {"BROKER": "${REDIS_URL}/1", "WORKERS": "2"}
    assert project.settings == ["cache.log.level=debug", "broker.log.level=warning"]


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_from_windows(tmp_path, encoding):
    path = tmp_path / "orrery.toml"
    path.write_bytes(FILE.replace("\n", "\r\n").encode(encoding))
    assert load_project(path) == parse_project(FILE, path)


def test_the_examples_of_the_manual():
    docs = Path(__file__).parents[4] / "docs"
    pages = (docs / "projects.md").read_text() + (docs / "project-file.md").read_text()
    examples = re.findall(r"(?<=\n\n) {4}(?:services =|\[create\]).*\n(?:(?: {4}.*)?\n)*", pages)
    projects = [parse_project(textwrap.dedent(each)) for each in examples]
    assert [bool(project.resources) for project in projects] == [True, False, True, True, True, True]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("\nservice = []", "line 2: there is no key 'service'; did you mean 'services'?"),
        ('services = [\n"s3",\n"reddis",\n]', "line 3: there is no service 'reddis'; did you mean 'redis'?"),
        ('services = "s3"', 'line 1: services must be an array, not "s3"'),
        ('dev = "yes"', "line 1: dev must be true or false"),
        ('profile = "smal"', "did you mean 'small'?"),
        ("[ports]\nredis = 1\ns3 = 70000", "line 3: ports: s3 must be a port"),
        ("dev = true\ndev = false", "line 2"),
        ('dev = true\nservices = ["s3"', "(after line 2); a closing bracket"),
        ("buckets = []", "line 1: buckets belongs in the table [create]"),
        ("[create]\ndev = true", "line 2: dev must come before the first [table]"),
        ("[env]\ndev = true", "line 2: dev belongs before the first [table]"),
        ('[[create.buckets]]\nname = "abc"\npublik = true', "line 3: there is no key 'publik'; did you mean 'public'?"),
        ('[[create.topics]]\nname = "a"\npartitions = 0', "line 3: partitions of a topic"),
        ('[create]\nbuckets = [\n"abc",\n"My_Bucket"]', "line 4: bucket 'My_Bucket': a bucket name has"),
        ('[create]\nqueues = ["a", "a"]', "line 2: 'a' appears twice"),
        ('[create]\nqueues = [{ name = "a", attributes = { Visibility = 1 } }]', "line 2: queue 'a': Unknown Attr"),
        ('[create]\ntopics = [{ name = "a", config = { x = 1 } }]', "line 2: topic 'a': unknown topic configuration"),
        ('services = ["redis"]\n[create]\nqueues = ["a"]', "line 3: create.queues needs the service broker"),
        ('[create]\ninit = ["absent.d"]', "line 2: init: absent.d does not exist"),
        ("[hosts]\ncache = 6379", "line 2: cache must be a table such as"),
        ("[hosts]\nmy.cache = { redis = 6379 }", "a name with dots needs quotes"),
        ("[hosts]\ncache = { reddis = 6379 }", "line 2: cache: there is no port 'reddis'"),
        ("[hosts]\ndb = { postgres = 5432 }", "line 2: the host db needs the service postgres"),
        ("[hosts]\na = { redis = 1 }\nA = { redis = 2 }", "line 3: 'A' appears twice"),
        ("[hosts]\ndev = true", "line 2: dev must come before the first [table]"),
        ("[hosts]\nlocalhost = { redis = 1 }", "line 2: 'localhost' is not a container's host name"),
        ('[hosts]\n"127.0.0.1" = { redis = 1 }', "is not a container's host name"),
        ('[hosts]\n"a\\n127.0.0.9 b" = { redis = 1 }', "is not a container's host name"),
        ('[env]\nA = "$HOME"', "line 2: A: write ${NAME}"),
        ('[env]\n"A;B" = ""', "line 2: 'A;B' is not a variable name"),
        ('services = ["s3"]\n[env]\nA = "${REDIS_URL}"', "line 3: A needs REDIS_URL, which is not set; add cache"),
        ('[settings]\n"cache.log.levle" = "debug"', "line 2: cache.log.levle: unknown key; did you mean 'level'?"),
        ('[settings.cache.log]\n\nlevel = "loud"', "line 3: cache.log.level: Invalid enum value"),
        ('services = ["s3"]\n[settings]\n"kv.engine" = "lsm"', "line 3: kv.engine needs the service kv"),
    ],
)
def test_errors_name_the_line_and_the_cause(text, message, monkeypatch):
    monkeypatch.setenv("REDIS_URL", "redis://production.invalid")
    with pytest.raises(OperatorError, match=re.escape(message)):
        check_project(parse_project(text))


@pytest.mark.parametrize(
    ("topic", "message"),
    [
        ('name = "a b"', "SNS topic 'a b': a topic name has"),
        ('name = "a", attributes = { FifoTopic = true }', "SNS topic 'a': FifoTopic is true if and only if"),
        ('name = "a", attributes = { Display = "" }', "SNS topic 'a': Unknown attribute Display"),
        ('name = "a", subscriptions = "jobs"', "subscriptions of an SNS topic: Expected `array`"),
        ('name = "a", subscriptions = ["job"]', "the subscribed queue 'job' is not in queues; did you mean 'jobs'?"),
        ('name = "a", subscriptions = ["jobs", { queue = "jobs" }]', "'jobs' appears twice in subscriptions"),
        ('name = "a", subscriptions = [{ queu = "jobs" }]', "there is no key 'queu'; did you mean 'queue'?"),
        ('name = "a", subscriptions = ["b.fifo"]', "the subscription of b.fifo: a FIFO queue needs a FIFO topic"),
        ('name = "a", subscriptions = [{ queue = "jobs", attributes = { Raw = true } }]', "Unknown attribute Raw"),
        ('name = "a", subscriptions = [{ queue = "jobs", attributes.FilterPolicy.a = 1 }]', "jobs: FilterPolicy: "),
    ],
)
def test_errors_in_sns_topics(topic, message):
    text = f'services = ["sns"]\n[create]\nsns_topics = [{{ {topic} }}]\nqueues = ["jobs", "b.fifo"]'
    with pytest.raises(OperatorError, match=f"line 3: .*{re.escape(message)}"):
        check_project(parse_project(text))


def test_the_variables_of_a_mail_server_are_removed_only_for_a_cluster_that_has_one():
    inherited = {"SMTP_URL": "smtp://mail.invalid", "SMTP_HOST": "mail.invalid"}
    assert without_redirections(inherited, ["cache"]) == inherited
    assert without_redirections(inherited, ["notifications"]) == {}


def test_mutated_files_are_parsed_or_rejected():
    generator = random.Random(1)
    pieces = re.findall(r"\w+|.", FILE.replace("redis.log", "aws.log").partition("broker.log")[0], re.DOTALL)
    rejected = 0
    for _ in range(400):
        mutated = list(pieces)
        mutated[generator.randrange(len(pieces))] = generator.choice([*pieces, "[]", "{}", "1979-05-27", "\\u0000", ""])
        rejected += 1
        with suppress(OperatorError):
            check_project(parse_project("".join(mutated).partition("[settings]")[0]))
            rejected -= 1
    assert 0 < rejected < 400


@pytest.mark.parametrize("depth", [20, 300, 5000])
def test_deep_nesting_is_rejected(depth):
    for start in ("[settings]\na = ", "[env]\nA = ", "[[create.topics]]\nname = 'a'\nconfig = "):
        with pytest.raises(OperatorError):
            check_project(parse_project(start + "{ a = " * depth + "1" + " }" * depth))


def test_flags_override_the_file():
    project = parse_project(FILE)
    options = combine_options(project, None, None, None, None, ["redis.log.level=error"], authenticates=False)
    assert (options.services, options.profile, options.dev) == (project.services, "small", True)
    assert options.settings == {"cache": {"log.level": "error"}, "broker": {"log.level": "warning"}}
    options = combine_options(project, "valkey", "standard", None, "auto", [], authenticates=True)
    assert (options.services, options.profile, options.dev, options.ports) == (["cache"], "standard", False, "auto")
    assert options.settings == {"cache": {"log.level": "debug"}}


def test_paths_in_settings_are_relative_to_the_file(tmp_path):
    project = parse_project('[settings]\n"gateway.access_log" = "access.log"', tmp_path / "orrery.toml")
    options = combine_options(project, None, None, None, None, [], authenticates=False)
    assert options.settings == {"gateway": {"gateway.access_log": str(tmp_path / "access.log")}}


def test_expansion(monkeypatch, capsys):
    monkeypatch.setenv("INHERITED", "${x}")
    monkeypatch.setenv("REDIS_URL", "redis://production.invalid")
    project = parse_project('[env]\nA = "$$1 ${OWN}${INHERITED} $"\nB = "${A}${NONE:-!}"\nC = "${REDIS_URL}"')
    assert decide(project, {"OWN": "o"}) == {"OWN": "o", "A": "$1 o${x} $", "B": "$1 o${x} $!"}
    decide(project, {"OWN": "o"})
    assert capsys.readouterr().err.count("line 4: C is omitted, because REDIS_URL is not set") == 1


def test_a_bad_file_starts_nothing(tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ORRERY_DATA_DIR", raising=False)
    Path("orrery.toml").write_text("[creat]\n")
    assert main(["up", "-d"]) == 2
    assert main(["config", "check", "orrery.toml"]) == 1
    assert capsys.readouterr().err.count("line 1: there is no key 'creat'; did you mean 'create'?") == 2
    assert [path.name for path in tmp_path.iterdir()] == ["orrery.toml"]
