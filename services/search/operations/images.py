"""Replaces the containers of OpenSearch and Elasticsearch."""

import re

from plugin.images.container import Container
from plugin.images.replacement import NotReplaceable, Replacement, Task, serve_port
from plugin.images.support import Image, ImageSupport

_REQUIRES_NAME = "action.destructive_requires_name"
_USE_HTTP = Task("Orrery serves only HTTP here; if a client uses https://, change that to http://")


def _serve_search(service: str, container: Container, note: str) -> Replacement:
    result = serve_port(service, "opensearch", 9200, container, note)
    is_required = _search_settings(container).get(_REQUIRES_NAME, "").lower()
    result.converted.append(_REQUIRES_NAME)
    if is_required == "true":
        result.settings["search.destructive_requires_name"] = "always"
    elif is_required == "false" or (service == "elasticsearch" and ":7." in container.image):
        result.settings["search.destructive_requires_name"] = "never"
    result.notes.append("Orrery has no ingest pipelines and no Painless scripts")
    return result


def _search_settings(container: Container) -> dict[str, str]:
    """Returns a search server's variables, and the settings of its `-E NAME=VALUE` options."""
    command = " ".join([*container.entrypoint, *container.command])
    return container.environment | dict(re.findall(r"(?<!\S)-E ?([\w.]++)=(\S++)", command))


def _replace_opensearch(container: Container) -> Replacement:
    variables = _search_settings(container)
    is_plain = "true" in (variables.get("DISABLE_SECURITY_PLUGIN"), variables.get("plugins.security.disabled"))
    note = "" if is_plain else _USE_HTTP
    return _serve_search("opensearch", container, note)


def _replace_elasticsearch(container: Container) -> Replacement:
    if re.search(r":[1-6]\.", container.image):
        raise NotReplaceable("Orrery does not serve the clients of Elasticsearch 6 and earlier")
    variables = _search_settings(container)
    has_tls = variables.get("xpack.security.http.ssl.enabled") == "true"
    is_plain = variables.get("xpack.security.enabled") == "false" or (":7." in container.image and not has_tls)
    note = "" if is_plain else _USE_HTTP
    return _serve_search("elasticsearch", container, note)


IMAGES = ImageSupport(
    servers=(
        Image("opensearch", _replace_opensearch, is_durable=True, data_directory="/usr/share/opensearch/data"),
        Image("elasticsearch", _replace_elasticsearch, is_durable=True, data_directory="/usr/share/elasticsearch/data"),
        Image("elasticsearch-oss", _replace_elasticsearch, is_durable=True),
    )
)
