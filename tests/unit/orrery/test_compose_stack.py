"""The commands for a compose project with an override. tests/compose/test_override.py runs them with Docker."""

from pathlib import Path

import pytest

from orrery.container.exploration_project import add_explorer, isolate_project
from orrery.container.image import image_tag, require_image
from orrery.container.stack import find_override, read_stack
from orrery.main import main
from plugin.errors import OperatorError

OVERRIDE = "x-orrery: {files: [docker/compose.yaml]}\nservices: {db: !override {image: orrery}}"


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.delenv("ORRERY_DATA_DIR", raising=False)
    Path(".git").mkdir()


def bind(source, target):
    return {"type": "bind", "source": source, "target": target}


def copy(target):
    return {"type": "volume", "source": "orrery-copy-1", "target": target, "volume": {"nocopy": True}}


def development():
    return {
        "name": "shop",
        "services": {
            "orrery": {
                "image": "orrery",
                "volumes": [],
                "networks": {"back": {"aliases": ["db"]}},
                "ports": [{"published": "5432"}],
            },
            "mysql": {
                "container_name": "mysql",
                "volumes": [bind("/shop/mysql", "/var/lib/mysql"), bind("/shop/log", "/var/log/mysql")],
                "networks": {"back": {"ipv4_address": "172.20.0.2"}},
            },
            "app": {"build": {}, "volumes": [bind("/shop", "/app")], "networks": {"back": None, "front": None}},
        },
        "volumes": {"uploads": {"name": "shop_uploads"}, "shared": {"name": "shared", "external": True}},
        "networks": {"back": {"name": "shop_back", "ipam": {}}, "front": {"name": "proxy", "external": True}},
    }


def test_the_override_is_found_from_a_subdirectory_of_the_repository(monkeypatch):
    Path("compose.orrery.yml").write_text(OVERRIDE)
    Path("src/other/.git").mkdir(parents=True)
    monkeypatch.chdir("src")
    assert read_stack(find_override()).files == ["../docker/compose.yaml", "../compose.orrery.yml"]
    monkeypatch.chdir("other")
    assert find_override() is None


@pytest.mark.parametrize("text", ["services: {}", "x-orrery: {files: [[a]]}", "x-orrery: [", "- a"])
def test_an_override_without_its_files_is_an_error(text):
    Path("compose.orrery.yml").write_text(text)
    with pytest.raises(OperatorError, match=r"compose\.orrery\.yml, line \d"):
        read_stack(find_override())


def test_requests_uses_the_project_unless_a_cluster_is_named(monkeypatch, capsys):
    Path("compose.orrery.yml").write_text(OVERRIDE)
    monkeypatch.setattr("orrery.container.stack.read_docker", lambda *_: "")
    assert main(["requests"]) == 1
    assert "`docker compose -f docker/compose.yaml -f compose.orrery.yml up`" in capsys.readouterr().err
    assert main(["fault", "list", "--data-dir", "other"]) != 0
    assert "docker" not in capsys.readouterr().err


@pytest.mark.parametrize(("command", "advice"), [("status", "compose.orrery.yml up`"), ("env", "your compose files")])
def test_status_and_env_do_not_advise_a_local_cluster(command, advice, monkeypatch, capsys):
    Path("compose.orrery.yml").write_text(OVERRIDE)
    monkeypatch.setattr("orrery.container.stack.read_docker", lambda *_: "")
    assert main([command]) == 1
    assert advice in capsys.readouterr().err
    assert main([command, "--data-dir", "other"]) == 1
    assert "`orrery up`" in capsys.readouterr().err


@pytest.mark.parametrize(("major", "ending"), [(None, "--build`"), (16, "--build --postgres 16`")])
def test_a_missing_image_gives_its_build_command(major, ending, monkeypatch):
    monkeypatch.setattr("orrery.container.image.read_docker", lambda *_: "")
    require_image("example.com/orrery:custom")
    with pytest.raises(OperatorError, match=ending):
        require_image(image_tag(major))


@pytest.mark.parametrize(
    ("options", "message"),
    [([], "needs compose.orrery.yml"), (["--ports=auto"], "--ports does not work"), (["--html=../a"], "relative path")],
)
def test_explore_rejects_what_a_container_cannot_do(options, message, capsys):
    assert main(["explore", "--container=app", *options, "--", "pytest"]) == 2
    assert message in capsys.readouterr().err


def test_an_exploration_shares_no_volume_network_or_port():
    project = isolate_project(development(), "shop-explore", "app")
    assert project["volumes"] == {"uploads": {}, "shared": {}, "orrery-copy-1": {}}
    assert project["networks"] == {"back": {}, "front": {}}
    assert "ports" not in project["services"]["orrery"]
    assert project["services"]["mysql"] == {
        "volumes": [
            {"type": "volume", "target": "/var/lib/mysql"},
            bind("/shop/log", "/var/log/mysql") | {"read_only": True},
        ],
        "networks": {"back": {"aliases": ["mysql"]}},
    }
    assert project["services"]["app"]["image"] == "shop-app"
    assert project["services"]["app"]["volumes"] == [copy("/app")]


def test_the_tests_write_only_to_a_copy_of_the_source_code():
    project = development()
    source = bind(str(Path.cwd()), "/data")
    Path("shop.db").touch()
    database = bind(str(Path("shop.db").absolute()), "/var/lib/shop.db")
    storage = bind("/shop/storage", "/qdrant/storage")
    project["services"]["app"]["volumes"] = [source, database, bind("/shop/data", "/app/data")]
    project["services"]["built"] = {"build": {}, "volumes": [source, storage]}
    services = isolate_project(project, "shop-explore", "app")["services"]
    empty = {"type": "volume", "target": "/app/data"}
    assert services["app"]["volumes"] == [copy("/data"), database | {"read_only": True}, empty]
    assert services["built"]["volumes"] == [copy("/data"), storage | {"read_only": True}]
    for name in ("app", "built"):
        assert services[name]["depends_on"] == {"orrery-copy": {"condition": "service_completed_successfully"}}
    original, volume = services["orrery-copy"]["volumes"]
    assert (original["source"], original["read_only"]) == (source["source"], True)
    assert volume["source"] == "orrery-copy-1"


def test_a_remaining_service_keeps_its_host_names():
    project = development()
    project["services"]["app"]["links"] = ["mysql", "mysql:legacy"]
    mysql = isolate_project(project, "shop-explore", "app")["services"]["mysql"]
    assert mysql["networks"]["back"]["aliases"] == ["mysql", "legacy"]


@pytest.mark.parametrize(("directory", "expected"), [("", "/project"), ("/opt", "/project"), ("/opt/a", "/opt/a")])
def test_the_explorers_working_directory_does_not_hide_orrery(directory, expected):
    project = isolate_project(development(), "shop-explore", "app")
    add_explorer(project, "app", [], directory)
    assert project["services"]["orrery"]["working_dir"] == expected


def test_an_exploration_rejects_the_hosts_network():
    project = development()
    project["services"]["app"]["network_mode"] = "host"
    with pytest.raises(OperatorError, match="could change development data"):
        isolate_project(project, "shop-explore", "app")


def test_the_explorer_gets_its_arguments_literally_and_the_applications_networks():
    project = isolate_project(development(), "shop-explore", "app")
    add_explorer(project, "app", ["explore", "--", "sh", "-c", "echo $HOME"], "/app")
    explorer = project["services"]["orrery"]
    assert explorer["command"][-1] == "echo $$HOME"
    assert list(explorer["networks"]) == ["back", "front"]
