import json
import os
import tomllib
from pathlib import Path

import pytest

from cluster.deployment.catalog import SERVICES
from orrery.maintenance.members import unused_node_names
from orrery.supervision.keys import create_key_file
from orrery.supervision.layout import PORT_SPAN, render_config, services_with_dependencies
from plugin.errors import OperatorError
from plugin.local.environment import client_environment, client_variables_with_secrets, secret_env_variables
from plugin.local.liveness import process_start_time
from plugin.local.nodes import cluster_nodes, console_address, resolve_node, shared_admin_port
from plugin.local.state import ClusterDirectory, ClusterState, NodeState
from plugin.value_files import resolve_value_files
from runtime.config import load
from services.kv.config import KvConfig
from services.lock.config import LockConfig
from services.objects.config import ObjectsConfig
from services.registry.config import RegistryConfig


def cluster() -> ClusterState:
    names = ("kv-1", "kv-2", "kv-3", "lock-1", "lock-2", "registry-1", "registry-2", "registry-3")
    nodes = {name: NodeState(name.partition("-")[0]) for name in names}
    return ClusterState("127.0.0.1", 20000, "standard", "token", nodes)


def test_services_are_ordered_after_dependencies() -> None:
    assert services_with_dependencies(["lock"]) == ["kv", "lock"]
    assert services_with_dependencies(["registry", "lock", "kv"]) == ["kv", "registry", "lock"]
    assert services_with_dependencies(list(SERVICES)) == services_with_dependencies(
        services_with_dependencies(list(SERVICES))
    )


def test_no_two_nodes_share_a_port() -> None:
    taken = [port for node in cluster_nodes(cluster()) for port in node.ports.values()]
    assert len(taken) == len(set(taken))
    assert resolve_node(cluster(), "lock-2").ports == {"client": 20060, "admin": 20062, "membership": 20063}
    assert resolve_node(cluster(), "lock-2").endpoints == {"lock": "127.0.0.1:20060", "admin": "http://127.0.0.1:20062"}
    assert resolve_node(cluster(), "registry-3").ports == {
        "client": 20090,
        "dns": 20094,
        "admin": 20092,
        "membership": 20093,
    }
    assert resolve_node(cluster(), "registry-1").endpoints == {
        "registry": "127.0.0.1:20070",
        "consul": "http://127.0.0.1:20070",
        "dns": "127.0.0.1:20074",
        "admin": "http://127.0.0.1:20072",
    }
    with pytest.raises(OperatorError, match="there are: kv-1"):
        resolve_node(cluster(), "lock-9")


def test_generated_configuration_files_load(tmp_path: object) -> None:
    directory = ClusterDirectory(str(tmp_path))
    state = cluster()
    text = render_config(directory, state, resolve_node(state, "kv-2"))
    members = ("kv-1=127.0.0.1:20001", "kv-2=127.0.0.1:20011", "kv-3=127.0.0.1:20021")
    kv = load(KvConfig, text, {})
    assert (kv.node, kv.kv.members, kv.kv.peer_listen, kv.kv.cluster_token) == (
        "kv-2",
        members,
        "127.0.0.1:20011",
        "token",
    )
    text = render_config(directory, state, resolve_node(state, "lock-1"))
    assert "peer_listen" not in tomllib.loads(text)["lock"]
    lock = load(LockConfig, text, {})
    assert (lock.node, lock.lock.listen) == ("lock-1", "127.0.0.1:20050")
    assert lock.lock.kv == ("127.0.0.1:20000", "127.0.0.1:20010", "127.0.0.1:20020")
    registry = load(RegistryConfig, render_config(directory, state, resolve_node(state, "registry-1")), {})
    assert registry.registry.kv_peers == ("127.0.0.1:20001", "127.0.0.1:20011", "127.0.0.1:20021")
    for node, membership in (("kv-2", kv.membership), ("lock-1", lock.membership)):
        assert membership.listen == f"127.0.0.1:{resolve_node(state, node).ports['membership']}"
        assert membership.seeds == ("127.0.0.1:20003", "127.0.0.1:20013", "127.0.0.1:20023")
        assert (membership.cluster, membership.keys_file) == ("token", str(directory.membership_keys))


def test_settings_apply_only_to_their_service(tmp_path: object) -> None:
    directory = ClusterDirectory(str(tmp_path))
    state = cluster()
    state.settings = {"kv": {"kv.engine": "lsm", "log.level": "debug", "membership.tick_ms": 50}}
    kv = load(KvConfig, render_config(directory, state, resolve_node(state, "kv-3")), {})
    assert (kv.kv.engine, kv.log.level, kv.membership.tick_ms) == ("lsm", "debug", 50)
    assert kv.kv.listen == "127.0.0.1:20020"
    lock = load(LockConfig, render_config(directory, state, resolve_node(state, "lock-1")), {})
    assert (lock.log.level, lock.membership.tick_ms) == ("info", 0)


def test_environment_lists_service_endpoints(tmp_path) -> None:
    told = client_environment(ClusterDirectory(str(tmp_path)), cluster())
    assert told["ORRERY_LOCK_ENDPOINTS"] == "127.0.0.1:20050,127.0.0.1:20060"
    assert told["ETCDCTL_ENDPOINTS"].count("http://") == 3
    assert told["ORRERY_REGISTRY_ENDPOINTS"] == "127.0.0.1:20070,127.0.0.1:20080,127.0.0.1:20090"
    assert (told["CONSUL_HTTP_ADDR"], told["ORRERY_DNS"]) == ("http://127.0.0.1:20079", "127.0.0.1:20078")


def test_secure_cluster_without_broker_exports_client_certificate(tmp_path: Path) -> None:
    directory = ClusterDirectory(str(tmp_path))
    state = ClusterState("127.0.0.1", 20000, "standard", "token", {"kv-1": NodeState("kv")})
    assert "ORRERY_CA_FILE" not in client_environment(directory, state)
    state.certificates = str(tmp_path)
    variables = client_environment(directory, state)
    assert variables["ORRERY_CA_FILE"] == variables["ETCDCTL_CACERT"]
    assert variables["ORRERY_CERTIFICATE_FILE"] == variables["ETCDCTL_CERT"]
    assert variables["ORRERY_KEY_FILE"] == variables["ETCDCTL_KEY"]


def test_rust_s3_clients_may_use_http_only_without_tls(tmp_path: Path) -> None:
    directory = ClusterDirectory(str(tmp_path))
    state = ClusterState("127.0.0.1", 20000, "standard", "token", {"objects-1": NodeState("objects")})
    assert client_environment(directory, state)["AWS_ALLOW_HTTP"] == "true"
    state.certificates = str(tmp_path)
    assert "AWS_ALLOW_HTTP" not in client_environment(directory, state)


def test_variables_of_a_secure_cluster_that_has_not_started(tmp_path: Path) -> None:
    state = ClusterState("127.0.0.1", 20000, "standard", "token", {"tables-1": NodeState("tables")})
    state.certificates = str(tmp_path / "certificates")
    variables = client_variables_with_secrets(ClusterDirectory(str(tmp_path)), state)
    assert variables["ORRERY_CA_FILE"].startswith(state.certificates)


def test_secrets_are_exported_and_passed_by_file(tmp_path: Path) -> None:
    directory = ClusterDirectory(str(tmp_path))
    state = ClusterState("127.0.0.1", 20000, "standard", "token", {"objects-1": NodeState("objects")})
    assert secret_env_variables(directory, state) == {}
    file = directory.secrets / "objects.root_secret_key"
    create_key_file(file)
    assert secret_env_variables(directory, state) == {"AWS_SECRET_ACCESS_KEY": file.read_text().strip()}
    config = load(ObjectsConfig, render_config(directory, state, resolve_node(state, "objects-1")), {})
    assert resolve_value_files(config.objects).root_secret_key == file.read_text().strip()


def test_environment_uses_node_port_until_shared_port_is_served(tmp_path):
    directory = ClusterDirectory(str(tmp_path))
    state = cluster()
    own = state.nodes["registry-2"]
    own.pid, own.start = os.getpid(), process_start_time(os.getpid()) or ""
    told = client_environment(directory, state)
    assert (told["CONSUL_HTTP_ADDR"], told["ORRERY_DNS"]) == ("http://127.0.0.1:20080", "127.0.0.1:20084")
    directory.shared_sockets_dir.mkdir(parents=True)
    (directory.shared_sockets_dir / f"20079.tcp.{own.pid}").touch()
    assert client_environment(directory, state)["CONSUL_HTTP_ADDR"] == "http://127.0.0.1:20079"


def test_no_two_ports_of_the_largest_cluster_collide():
    state = ClusterState("127.0.0.1", 20000, "standard", "token")
    state.nodes = {name: NodeState(service) for service in SERVICES for name in unused_node_names(state, service)}
    owners = {console_address(state).port: "console", shared_admin_port(state): "admin"}
    for node in cluster_nodes(state):
        for name, port in node.ports.items():
            assert owners.setdefault(port, f"{node.name} {name}") == f"{node.name} {name}"
    for spec in SERVICES.values():
        for name, offset in spec.shared_ports.items():
            assert owners.setdefault(state.port_base + offset, (spec.name, name)) == (spec.name, name)
    assert {"documents-9", "search-9", "objects-9"} <= state.nodes.keys()
    earlier = {"documents-5": 20680, "search-5": 20740, "objects-4": 20180, "objects-7": 20510, "lock-5": 20420}
    assert {name: resolve_node(state, name).ports["client"] for name in earlier} == earlier
    assert max(owners) < state.port_base + PORT_SPAN


def test_a_node_added_by_an_earlier_release_keeps_its_ports(tmp_path):
    directory = ClusterDirectory(str(tmp_path))
    directory.save(ClusterState("127.0.0.1", 20000, "standard", "token", {"objects-5": NodeState("objects")}))
    state = directory.require_state()
    assert (resolve_node(state, "objects-5").ports["client"], console_address(state).port) == (20490, 20190)
    document = json.loads(directory.state_file.read_text())
    del document["first_ports"]
    directory.state_file.write_text(json.dumps(document))
    directory.save(directory.require_state())
    state = directory.require_state()
    ports = resolve_node(state, "objects-5").ports
    assert (ports["client"], ports["peer"], console_address(state).port) == (20190, 20191, 20199)
