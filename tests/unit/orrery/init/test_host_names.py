"""`orrery init` writes the replaced containers' names into `[hosts]`."""

from pathlib import Path

from tests.unit.orrery.init.compose_files import convert


def test_each_name_of_a_replaced_server_gets_its_container_ports():
    project = convert("""
        services:
          cache:
            image: redis
            container_name: Shop_Cache
            ports: ["6380:6379"]
            networks: {default: {aliases: [cache.internal, cache.localhost]}}
          mysql: {image: mysql}
          web: {build: ., links: ["cache:sessions"]}
    """)
    assert project["hosts"] == {name: {"redis": 6379} for name in ("cache", "shop_cache", "cache.internal", "sessions")}


def test_a_name_is_omitted_if_the_application_listens_on_its_port(capsys):
    project = convert("""
        services:
          store: {image: minio/minio, ports: ["9100:9000"]}
          web: {build: ., ports: ["8080:9000"]}
    """)
    assert "hosts" not in project
    assert "its name will not resolve, because web also uses port 9000" in capsys.readouterr().out


def test_a_workflow_gets_names_only_if_a_job_runs_in_a_container():
    workflow = "on: push\njobs:\n  test:\n    services: {cache: {image: redis}}\n"
    assert "hosts" not in convert(workflow)
    Path("orrery.toml").unlink()
    assert convert(workflow + "    container: node\n")["hosts"] == {"cache": {"redis": 6379}}
