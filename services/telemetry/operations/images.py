"""Replaces the containers of Jaeger."""

from plugin.images.container import Container
from plugin.images.replacement import NotReplaceable, Replacement
from plugin.images.support import Image, ImageSupport


class _JaegerImage(Image):
    def matches(self, container: Container) -> bool:
        is_other_product = container.image_name == "all-in-one" and "jaeger" not in container.image
        return super().matches(container) and not is_other_product


def _replace_jaeger(container: Container) -> Replacement:
    ports = {"otlp-grpc": 4317, "otlp-http": 4318}
    published = {name: container.published(port) for name, port in ports.items()}
    if container.ports and not any(published.values()):
        raise NotReplaceable("it does not publish an OTLP port, and Orrery receives no other trace format")
    return Replacement(["otlp"], published, ports, notes=["Orrery's console replaces Jaeger's user interface"])


IMAGES = ImageSupport([_JaegerImage("all-in-one|jaeger", _replace_jaeger, is_sink=True)])
