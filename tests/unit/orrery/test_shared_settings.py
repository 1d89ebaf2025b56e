"""`--set aws.*` and `--set dev.*`, and the conditions for `--dev`."""

import tomllib
from pathlib import Path

import pytest

from orrery.configuration.dev_mode import require_insecure_for_dev_mode
from orrery.configuration.settings import Settings, parse_settings
from orrery.supervision.layout import pending_settings, render_config
from orrery.supervision.supervisor import Supervisor
from plugin.errors import OperatorError
from plugin.local.environment import client_variables_with_secrets
from plugin.local.nodes import cluster_nodes
from plugin.local.state import ClusterDirectory, ClusterState


def prepare(root: Path, *settings: str, host: str = "127.0.0.1") -> tuple[ClusterDirectory, ClusterState]:
    directory = ClusterDirectory(str(root))
    directory.create()
    services = ["objects", "broker", "cache"]
    parsed = parse_settings(settings)
    return directory, Supervisor(directory).prepare_state(services, host, None, "small", settings=parsed, dev=True)


def configs(directory: ClusterDirectory, state: ClusterState) -> dict[str, dict[str, dict[str, object]]]:
    return {node.service.name: tomllib.loads(render_config(directory, state, node)) for node in cluster_nodes(state)}


@pytest.mark.parametrize("name", ["aws", "objects", "broker.aws"])
def test_every_spelling_sets_the_keys_of_all_apis(tmp_path: Path, name: str) -> None:
    directory, state = prepare(tmp_path, f"{name}.root_access_key=id", f"{name}.root_secret_key=chosen")
    nodes = configs(directory, state)
    env = client_variables_with_secrets(directory, state)
    assert nodes["objects"]["objects"]["root_access_key"] == nodes["broker"]["aws"]["root_access_key"] == "id"
    assert (env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"]) == ("id", "chosen")
    assert (directory.secrets / "objects.root_secret_key").stat().st_mode & 0o077 == 0


def store_in_release_0_4(root: Path, settings: Settings) -> None:
    directory, state = prepare(root)
    state.settings = settings
    directory.save(state)
    directory.data_path("objects-1").mkdir(parents=True)
    (directory.data_path("objects-1") / "file").touch()


def key_ids(directory: ClusterDirectory, state: ClusterState) -> list[object]:
    """Returns the root access key IDs of S3, of SQS and of `orrery env`."""
    nodes = configs(directory, state)
    env = client_variables_with_secrets(directory, state)
    sections = nodes["objects"]["objects"], nodes["broker"]["aws"]
    return [*(each.get("root_access_key", "orrery") for each in sections), env["AWS_ACCESS_KEY_ID"]]


def test_an_access_key_of_release_0_4_applies_to_its_service_until_the_shared_one_is_set(tmp_path: Path) -> None:
    store_in_release_0_4(tmp_path, {"objects": {"objects.root_access_key": "old"}})
    assert key_ids(*prepare(tmp_path)) == ["old", "orrery", "orrery"]
    for key_id, revoked in ("old", ["orrery"]), ("new", ["old", "orrery"]):
        cluster = prepare(tmp_path, f"aws.root_access_key={key_id}")
        assert key_ids(*cluster) == [key_id] * 3
        assert configs(*cluster)["objects"]["objects"]["revoked_access_keys"] == revoked


def test_a_revocation_is_not_among_the_settings_that_a_failed_start_restores(tmp_path: Path) -> None:
    store_in_release_0_4(tmp_path, {})
    directory, state = prepare(tmp_path, "aws.root_access_key=new", "objects.log.level=debug")
    state.settings["objects"] = {}
    assert configs(directory, state)["objects"]["objects"]["revoked_access_keys"] == ["orrery"]


def test_the_setting_with_which_release_0_4_did_not_start_is_removed(tmp_path: Path) -> None:
    store_in_release_0_4(tmp_path, {"objects": {"objects.root_secret_key": "chosen"}})
    assert "root_secret_key" not in configs(*prepare(tmp_path))["objects"]["objects"]


def test_shared_regions_apply_to_the_services_with_regional_resources(tmp_path: Path) -> None:
    nodes = configs(*prepare(tmp_path, "aws.shared_regions=true"))
    assert nodes["broker"]["aws"]["shared_regions"] is True
    assert "aws" not in nodes["objects"]
    assert configs(*prepare(tmp_path, "aws.shared_regions=false"))["broker"]["aws"]["shared_regions"] is False


def test_a_service_overrides_a_switch(tmp_path: Path) -> None:
    nodes = configs(*prepare(tmp_path, "dev.request_log=false", "broker.dev.request_log=true"))
    assert [nodes[name]["dev"]["request_log"] for name in ("objects", "broker", "cache")] == [False, True, False]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("aws.root_secret_key=#private", "cannot start with #"),
        ("aws.root_secret_key=", "1 to 256"),
        ("aws.root_access_key=a/b", "letters, digits"),
        ("aws.region=x", "unknown key"),
        ("kv.dev.enabled=true", "use --dev"),
        ("dev.allowed_origins=app.example", "matching regex"),
    ],
)
def test_invalid_values_are_rejected_without_printing_a_secret(text: str, message: str) -> None:
    with pytest.raises(OperatorError, match=message) as caught:
        parse_settings([text])
    assert "private" not in str(caught.value)


def test_the_cache_password_is_exported_but_not_shown(tmp_path: Path) -> None:
    directory, state = prepare(tmp_path / "a", "cache.password=private")
    assert pending_settings(directory, state, "cache-1") == {"cache.password": "(hidden)"}
    (tmp_path / "password").write_text("from file\n")
    env = client_variables_with_secrets(*prepare(tmp_path / "b", f"cache.password_file={tmp_path}/password"))
    assert env["REDIS_URL"].startswith("redis://default:from%20file@127.0.0.1:")


def test_a_reachable_cluster_needs_insecure_to_enter_the_mode(tmp_path: Path) -> None:
    _, state = prepare(tmp_path, host="192.0.2.1")
    require_insecure_for_dev_mode(state, insecure=True)
    with pytest.raises(OperatorError, match="Add --insecure"):
        require_insecure_for_dev_mode(state, insecure=False)
