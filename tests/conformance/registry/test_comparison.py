"""Consul and Orrery respond equally to the same requests for keys, sessions and transactions.

The expected responses come from a Consul server in the same run. `CONSUL_SEEDS=200` runs more seeds.
"""

import os
import re
from collections.abc import Iterable
from contextlib import closing
from dataclasses import replace

import pytest

from tests.conformance.clusters import OrreryCluster
from tests.conformance.registry.comparison import Request, Response, Transcript
from tests.conformance.registry.consul_cluster import ConsulCluster
from tests.conformance.registry.seeded_requests import RequestGenerator
from tests.conformance.registry.unusual_requests import REQUESTS, create_session

SEEDS = range(int(os.environ.get("CONSUL_SEEDS", "3")))
REQUESTS_PER_SEED = 120
MESSAGE_CHANGES = {
    r"invalid duration x": 'invalid duration "x"',
    r"operations \(129 > 64\)": "operations (129 > 128)",
    r" See https://.*": "\n",
}
"""The accepted differences in error messages. conda-forge has Consul 1.7, whereas Orrery follows 1.18, which quotes
durations and allows 128 operations. Orrery has a line break in place of a link to Consul's manual.
"""


def with_changed_message(response: Response) -> Response:
    if response.status < 400 or not isinstance(response.body, str):
        return response
    message = response.body
    for pattern, replacement in MESSAGE_CHANGES.items():
        message = re.sub(pattern, replacement, message)
    return replace(response, body=message)


def compare(requests: Iterable[Request], consul: ConsulCluster, orrery: OrreryCluster) -> None:
    with (
        closing(Transcript(consul.addresses[0])) as expected,
        closing(Transcript(orrery.registry_addresses[0])) as actual,
    ):
        for request in requests:
            expected_response = with_changed_message(expected.send(request))
            print(request, "->", str(expected_response)[:600])
            assert actual.send(request) == expected_response, str(request)
        assert actual.index_order() == expected.index_order()
        # Consul 1.7 does not meet this: a listing can keep its index when a shorter prefix is deleted.
        assert actual.unchanged_indexes == []


@pytest.mark.parametrize("seed", [SEEDS[0], *(pytest.param(seed, marks=pytest.mark.rotating) for seed in SEEDS[1:])])
def test_seeded_requests_get_equal_responses(seed: int, consul: ConsulCluster, served: OrreryCluster) -> None:
    compare(RequestGenerator(seed).requests(REQUESTS_PER_SEED), consul, served)


@pytest.mark.rotating
@pytest.mark.parametrize("name", REQUESTS)
def test_unusual_request_gets_an_equal_response(name: str, consul: ConsulCluster, served: OrreryCluster) -> None:
    requests = (
        Request("DELETE", "/v1/kv/unusual?recurse"),
        create_session(LockDelay="0s"),
        REQUESTS[name],
        Request("GET", "/v1/kv/unusual?recurse"),
        Request("GET", "/v1/session/list"),
    )
    compare(requests, consul, served)
