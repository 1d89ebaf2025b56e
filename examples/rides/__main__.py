"""A worker of the ride-hailing service."""

from pathlib import Path

from examples.cache import Cache
from examples.rides.positions import consume_positions
from examples.rides.rides import Rides
from examples.topics import Topic
from examples.web import serve
from orrery_client import Orrery

with Orrery() as orrery:
    cache = Cache(orrery)
    positions = Topic("positions")
    rides = Rides(cache, positions)
    serve(
        orrery,
        "rides",
        {
            "GET /drivers": rides.drivers,
            "PUT /drivers/{name}": rides.update_position,
            "GET /nearest": rides.nearest,
            "PUT /rides/{id}": rides.reserve,
            "DELETE /rides/{id}": rides.release,
            "PUT /fences/{name}": rides.create_geofence,
            "GET /fences/{name}": rides.geofence_events,
        },
        Path(__file__).with_name("page.html"),
        beside=[lambda: consume_positions(cache, positions)],
    )
