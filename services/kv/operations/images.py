"""Replaces the containers of etcd."""

from functools import partial

from plugin.images.replacement import serve_port
from plugin.images.support import Image, ImageSupport

IMAGES = ImageSupport([Image("etcd", partial(serve_port, "etcd", "etcd", 2379), is_durable=True)])
