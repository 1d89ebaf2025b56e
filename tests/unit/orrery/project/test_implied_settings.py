"""The service name `elasticsearch`, which also turns on a setting and a variable."""

import pytest

from orrery.project.file import parse_project
from orrery.project.options import combine_options
from plugin.local.environment import client_environment
from plugin.local.state import ClusterDirectory
from tests.unit.orrery.init.compose_files import convert
from tests.unit.orrery.test_standard_ports import cluster

SETTING = "search.elasticsearch_clients"


def settings(project, services, *changes):
    return combine_options(project, services, None, None, None, changes, authenticates=False).settings


def test_the_name_turns_the_setting_on_unless_it_is_set():
    assert settings(None, "kv,elasticsearch") == {"search": {SETTING: True}}
    assert settings(parse_project('services = ["elasticsearch"]'), None) == {"search": {SETTING: True}}
    assert settings(None, "elasticsearch", f"{SETTING}=false") == {"search": {SETTING: False}}
    assert settings(None, "opensearch") == settings(None, "all") == {}


def test_the_variable_depends_on_the_setting(tmp_path):
    directory = ClusterDirectory(str(tmp_path))
    state = cluster({}, "search")
    assert "ELASTICSEARCH_URL" not in client_environment(directory, state)
    state.settings = settings(None, "elasticsearch")
    assert client_environment(directory, state)["ELASTICSEARCH_URL"] == "http://127.0.0.1:9200"


def test_init_chooses_it_for_an_elasticsearch_image(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert convert("services:\n  search: {image: 'elasticsearch:8.1.0'}\n")["services"] == ["elasticsearch"]


@pytest.mark.parametrize(
    ("container", "expected"),
    [
        ("image: 'elasticsearch:8.1.0'", None),
        ("image: 'elasticsearch:7.17.0'", "never"),
        ("image: 'elasticsearch:8.1.0', environment: [action.destructive_requires_name=false]", "never"),
        ("image: opensearchproject/opensearch", None),
        ("image: opensearchproject/opensearch, environment: [action.destructive_requires_name=true]", "always"),
    ],
)
def test_init_keeps_the_containers_rule_for_deletions_by_pattern(tmp_path, monkeypatch, container, expected):
    monkeypatch.chdir(tmp_path)
    project = convert(f"services:\n  search: {{{container}}}\n")
    assert project.get("settings", {}).get("search.destructive_requires_name") == expected
