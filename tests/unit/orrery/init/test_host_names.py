"""`orrery init` writes the replaced containers' names into `[hosts]`."""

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


def test_a_built_mail_catcher_is_recognized_by_its_name():
    project = convert("""
        services:
          maildev: {build: {dockerfile: maildev.Dockerfile}, ports: ["1025:1025"]}
          mailpit: {build: ., volumes: [".:/src"]}
    """)
    assert project["hosts"] == {"maildev": {"smtp": 1025}}
