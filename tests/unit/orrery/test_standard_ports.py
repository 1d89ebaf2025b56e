"""`--ports`: parsing, the exported addresses, and conflicts. No test here binds a real standard port."""

import os
import random
import socket
import tomllib
from contextlib import suppress

import pytest

from cluster.deployment.catalog import SERVICES
from orrery.addresses.port_ranges import reserve_ports
from orrery.addresses.ports import has_ipv6
from orrery.addresses.standard_ports import (
    DEFAULT_PORTS,
    chosen_numbers,
    find_standard_port_conflicts,
    former_aws_port_holders,
    parse_ports,
    reject_duplicate_ports,
)
from orrery.supervision.layout import node_names, render_config
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.environment import client_environment
from plugin.local.liveness import process_start_time
from plugin.local.nodes import AWS_SERVICES, cluster_nodes, resolve_node, standard_ports
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from tests.unit.free_ports import OWN_CLUSTER_PORTS, free_port


def cluster(ports, *services, profile="standard"):
    nodes = {name: NodeState(service) for service in services for name in node_names(service, profile)}
    return ClusterState("127.0.0.1", 40000, profile, "token", nodes, ports=ports)


def test_the_command_line_and_the_table_are_equivalent():
    expected = {"redis": [6380], "aws": [4566, 4576], "s3": []}
    assert parse_ports("redis=6380, aws=4566,aws=4576,s3=off") == expected
    assert parse_ports({"redis": 6380, "aws": [4566, 4576, 4566], "s3": False}) == expected
    assert (parse_ports("standard"), parse_ports("auto")) == ({}, "auto")


@pytest.mark.parametrize(
    ("value", "message"),
    [
        ("", "expected `standard`"),
        ("6379", "expected `standard`"),
        ("mysql=3306", "there is no port 'mysql'; there are: aws, consul"),
        ("redis=0", "redis must be a port"),
        ("redis=65536", "redis must be a port"),
        ("redis=off,redis=1", "not 'off'"),
        ("redis=²", "redis must be a port"),
        ({"redis": True}, "not True"),
        ({"redis": "6380"}, "not '6380'"),
        ({"redis": list(range(1, 99))}, "more than 16"),
        ("s3=7000,aws=7000", "s3 and aws cannot both use port 7000"),
    ],
)
def test_invalid_values(value, message):
    with pytest.raises(ValueError, match=message):
        parse_ports(value)


def test_fuzzed_values_raise_only_value_error():
    rng = random.Random(1)
    parts = ["redis", "s3", "=", "=", ",", "off", "1", "9" * 5000, "-", " ", "\0", "٣", "standard"]
    for _ in range(2000):
        with suppress(ValueError):
            choice = parse_ports("".join(rng.choices(parts, k=rng.randrange(8))))
            assert all(0 < number < 65536 for number in chosen_numbers(choice))


def test_specs_declare_distinct_ports_for_their_own_endpoints():
    ports = [(spec, each) for spec in SERVICES.values() for each in spec.standard_ports]
    assert len(DEFAULT_PORTS) == len(ports) + 1
    assert all(each.endpoint in {*spec.endpoints, *spec.more_ports} for spec, each in ports)
    assert {name for name, spec in SERVICES.items() if spec.aws_endpoint} == set(AWS_SERVICES)
    reject_duplicate_ports(cluster({}, *SERVICES))


@pytest.mark.parametrize("profile", ["standard", "small"])
def test_variables_hold_the_standard_ports(tmp_path, profile):
    directory = ClusterDirectory(str(tmp_path))
    state = cluster({"dynamodb": [8000]}, *SERVICES, profile=profile)
    expected = {
        "REDIS_URL": "redis://127.0.0.1:6379",
        "ORRERY_KAFKA_BOOTSTRAP": "127.0.0.1:9092",
        "AWS_ENDPOINT_URL": "http://127.0.0.1:4566",
        "AWS_ENDPOINT_URL_SQS": "http://127.0.0.1:9324",
        "AWS_ENDPOINT_URL_DYNAMODB": "http://127.0.0.1:8000",
        "OPENSEARCH_URL": "http://127.0.0.1:9200",
        "ETCDCTL_ENDPOINTS": "http://127.0.0.1:2379",
        "CONSUL_HTTP_ADDR": "http://127.0.0.1:8500",
        "PYICEBERG_CATALOG__DEFAULT__URI": "http://127.0.0.1:8181",
        "OTEL_EXPORTER_OTLP_ENDPOINT": "http://127.0.0.1:4317",
        "ORRERY_PROMETHEUS_URL": "http://127.0.0.1:9090",
    }
    assert client_environment(directory, state).items() >= expected.items()
    config = tomllib.loads(render_config(directory, state, resolve_node(state, "tables-1")))
    assert config["tables"]["client_s3_endpoint"] == "http://127.0.0.1:9000"


@pytest.mark.parametrize(
    ("services", "ports", "port"),
    [
        (["documents", "broker"], None, 40109),
        (["documents"], None, 40649),
        (["broker", "objects"], None, 40159),
        (["documents"], {}, 4566),
        (["objects"], {"aws": []}, 9000),
        (["objects"], {"aws": [], "s3": []}, 40159),
    ],
)
def test_every_cluster_with_an_aws_api_has_an_aws_endpoint(tmp_path, services, ports, port):
    variables = client_environment(ClusterDirectory(str(tmp_path)), cluster(ports, *services))
    assert variables["AWS_ENDPOINT_URL"] == f"http://127.0.0.1:{port}"


def test_a_default_port_can_be_reassigned_unless_its_service_runs():
    reject_duplicate_ports(cluster({"dynamodb": [9000]}, "documents"))
    with pytest.raises(OperatorError, match=r"cannot both use port 9000, the default of s3.*`s3=off`"):
        reject_duplicate_ports(cluster({"dynamodb": [9000]}, "documents", "objects"))


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_a_port_in_use_is_reported_with_its_owner_and_setting(tmp_path, host):
    if host == "::1" and not has_ipv6():
        pytest.skip("no IPv6 loopback address")
    port = free_port()
    state = cluster({"redis": [port]}, "cache")
    with socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET):
        [conflict] = find_standard_port_conflicts(ClusterDirectory(str(tmp_path)), state, cluster_nodes(state))
    assert conflict.startswith(f"the redis port {port} is taken")
    assert "--ports redis=PORT" in conflict


@pytest.mark.parametrize(("port", "owner"), [(40230, "cache-2"), (40198, "the fault API")])
def test_a_port_of_the_cluster_cannot_be_chosen(tmp_path, port, owner):
    state = cluster({"redis": [port]}, "cache")
    [conflict] = find_standard_port_conflicts(ClusterDirectory(str(tmp_path)), state, cluster_nodes(state))
    assert f"{port} is one of the ports of {owner}" in conflict


def test_an_automatic_range_avoids_the_chosen_ports(monkeypatch):
    first = OWN_CLUSTER_PORTS[0]
    monkeypatch.setenv("ORRERY_PORT_RANGE", f"{first}-{first + 99}")
    with (
        pytest.raises(OperatorError, match="no 100 consecutive free ports"),
        reserve_ports("127.0.0.1", 100, chosen_numbers({"kafka": [first + 92]})),
    ):
        pass


def test_brokers_give_up_the_aws_port_when_the_object_store_is_added(tmp_path):
    directory = ClusterDirectory(str(tmp_path))
    state = cluster({}, "broker")
    holder = state.nodes["broker-2"]
    holder.pid, holder.start = os.getpid(), process_start_time(os.getpid())
    directory.shared_sockets_dir.mkdir(parents=True)
    (directory.shared_sockets_dir / f"4566.tcp.{holder.pid}").touch()
    assert former_aws_port_holders(directory, state) == []
    state.nodes["objects-1"] = NodeState("objects")
    assert former_aws_port_holders(directory, state) == ["broker-2"]


@pytest.mark.parametrize(
    ("services", "table", "expected"),
    [
        (["lock"], {}, set()),
        (["lock"], {"etcd": [2379]}, {2379}),
        (["registry", "kv"], {}, {8500, 2379}),
        (["scheduler"], {}, {4566}),
    ],
)
def test_a_dependency_takes_only_the_ports_that_are_named(services, table, expected, tmp_path):
    supervisor = Supervisor(ClusterDirectory(str(tmp_path)))
    supervisor.directory.save(supervisor.prepare_state(services, None, None, "small", ports=table))
    state = supervisor.prepare_state(None, None, None, None)
    assert {port.number for service in state.services for port in standard_ports(state, service)} == expected


def test_a_dependency_gets_its_ports_when_it_is_named(cluster, capsys):
    assert cluster.up("--profile", "small", "--services", "lock", "--ports", "standard") == 0
    assert cluster.up("--services", "kv") == 1
    assert "kv is running without its standard ports" in capsys.readouterr().err
    assert cluster.run("down") == 0
    assert not Supervisor(cluster.directory).prepare_state(["kv"], None, None, None).dependencies
