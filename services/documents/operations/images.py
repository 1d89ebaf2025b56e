"""Replaces the containers of DynamoDB Local."""

from cluster.spec import AWS_SHARED_REGIONS
from plugin.images.commands import option, port_number
from plugin.images.container import Container
from plugin.images.replacement import Replacement, serve_port
from plugin.images.support import Image, ImageSupport


def _replace_dynamodb(container: Container) -> Replacement:
    words = " ".join([*container.entrypoint, *container.command]).split()
    port = port_number(option(words, "-port"), 8000)
    result = serve_port("dynamodb", "dynamodb", port, container)
    if "-sharedDb" in words:
        result.settings[AWS_SHARED_REGIONS] = True
    else:
        result.notes.append("without -sharedDb, each access key has its own tables; in Orrery, all keys share them")
    return result


IMAGES = ImageSupport([Image("dynamodb-local", _replace_dynamodb)])
