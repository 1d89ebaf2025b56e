"""The `route-option=` tags, which apply to all routes that a service requests with `route=` tags.

Each option is a separate tag.

Anyone who can register a service can set them, so no tag names a directory. `static` refers to a link that the operator
has created on the gateway's machine, for exactly this service and route.
"""

from collections.abc import Iterable
from dataclasses import dataclass, replace
from hashlib import sha256

from cluster.discovery.route_tags import TAG_CHARACTERS_MAX
from services.gateway.static.options import StaticOptions
from services.gateway.upstreams.body_buffering import BODY_BYTES_MAX

OPTION_TAG = "route-option="


@dataclass(frozen=True, slots=True)
class TagOptions:
    """The options of a service's tagged routes."""

    keeps_prefix: bool = False
    buffer_bytes_max: int = 0
    is_static: bool = False
    fallback: str = ""

    def with_tag(self, tag: str) -> "TagOptions":
        """Returns a copy with the option of one tag. Raises ValueError."""
        if len(tag) > TAG_CHARACTERS_MAX:
            raise ValueError(f"it is longer than {TAG_CHARACTERS_MAX} characters")
        match tag.removeprefix(OPTION_TAG).split("=", 1):
            case ["keep-prefix"]:
                return replace(self, keeps_prefix=True)
            case ["buffer", size]:
                if not size.isdecimal() or not 0 < int(size) <= BODY_BYTES_MAX:
                    raise ValueError(f"buffer must be a number of bytes from 1 to {BODY_BYTES_MAX}")
                # Instances can differ during a deployment.
                return replace(self, buffer_bytes_max=max(self.buffer_bytes_max, int(size)))
            case ["static"]:
                return replace(self, is_static=True)
            case ["fallback", file]:
                StaticOptions(directory=".", fallback=file)
                return replace(self, fallback=file)
        raise ValueError("the options are keep-prefix and buffer=BYTES")

    @staticmethod
    def parse(tags: Iterable[str]) -> tuple["TagOptions", dict[str, str]]:
        """Returns the options among a service's tags, and the reason for each invalid one, which is ignored."""
        options = TagOptions()
        errors = {}
        for tag in sorted(tags):
            if tag.startswith(OPTION_TAG):
                try:
                    options = options.with_tag(tag)
                except ValueError as error:
                    errors[tag] = str(error)
        return options, errors


def site_link_name(service: str, target: str) -> str:
    """Returns the name of the link in `gateway.sites_dir` that publishes a directory for a service and its route."""
    return sha256(repr((service, target)).encode()).hexdigest()
