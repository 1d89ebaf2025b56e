"""Replaces the containers of Consul."""

from functools import partial

from plugin.images.replacement import serve_port
from plugin.images.support import Image, ImageSupport

IMAGES = ImageSupport([Image("consul", partial(serve_port, "consul", "consul", 8500), volume="/consul/data")])
