"""Replaces the containers of Iceberg's REST catalog."""

import re

from plugin.images.container import Container
from plugin.images.replacement import Replacement, serve_port
from plugin.images.support import Image, ImageSupport


def _replace_iceberg(container: Container) -> Replacement:
    result = serve_port("iceberg", "iceberg", 8181, container)
    warehouse = re.match(r"s3a?://([^/]+)", container.environment.get("CATALOG_WAREHOUSE", ""))
    if warehouse and warehouse[1] != "warehouse":
        result.settings["tables.warehouse_buckets"] = [warehouse[1]]
    return result


IMAGES = ImageSupport([Image("iceberg-rest(-fixture)?", _replace_iceberg)])
