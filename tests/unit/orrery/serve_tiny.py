"""`orrery serve tiny`: a service with only an admin port, for testing the service framework."""

import sys

import msgspec

from cluster.deployment.catalog import SERVICES
from cluster.service import Service, ServiceConfig
from cluster.spec import ServiceSpec
from cluster.telemetry.config import AdminSection
from orrery.main import main


class Dns(msgspec.Struct, forbid_unknown_fields=True):
    listen: tuple[str, ...] = ()


class Secret(msgspec.Struct, forbid_unknown_fields=True):
    keys: tuple[str, ...] = ()
    keys_file: str = ""


class TinyConfig(ServiceConfig, frozen=True, forbid_unknown_fields=True):
    node: str = "tiny-1"
    admin: AdminSection = AdminSection("127.0.0.1:0")
    dns: Dns = msgspec.field(default_factory=Dns)
    secret: Secret = msgspec.field(default_factory=Secret)

    @property
    def endpoints(self) -> dict[str, str]:
        return {"tiny": "127.0.0.1:1"}


class TinyService(Service[TinyConfig]):
    name = "tiny"


SERVICES["tiny"] = ServiceSpec(
    "tiny", "__main__:TinyService", "__main__:TinyConfig", processes=1, first_port=0, standard_port=1, endpoints={}
)

if __name__ == "__main__":
    sys.exit(main())
