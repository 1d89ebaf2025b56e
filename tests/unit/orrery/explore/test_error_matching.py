"""Tests the recognition of a fault's error in text."""

from msgspec.structs import replace

from orrery.explore.error_matching import mentions_fault
from tests.unit.orrery.explore.observations import request


def test_an_application_s_value_is_not_a_grpc_status():
    assert not mentions_fault("assert 'UNAVAILABLE' == 'IN_STOCK'", "drop-response", None)
    assert mentions_fault("Error: 14 UNAVAILABLE: read failed", "drop-response", None)
    assert mentions_fault("status = StatusCode.UNAVAILABLE", "drop-response", None)


def test_a_go_transport_error_is_recognized_in_go_syntax():
    text = 'Expected nil, but got: &url.Error{Op:"Put", Err:(*errors.errorString)(0x134ae90)}'
    assert mentions_fault(text, "drop-response", None)


def test_the_transport_error_of_node_s_fetch_is_recognized():
    assert mentions_fault("error: 'fetch failed'", "drop-response", None)
    assert not mentions_fault("assert 'fetch failed' == 'done'", "drop-response", None)


def test_a_short_injected_message_counts_only_as_that_of_an_exception():
    faulted = replace(request("iceberg:loadTable"), fault="error", message="Slow down")
    assert mentions_fault("IcebergError: Slow down\n  at load", "error", faulted)
    assert not mentions_fault("expected 'Slow down' to be 'Stop'", "error", faulted)


def test_a_server_error_that_supertest_rejects_is_recognized():
    assert mentions_fault('Error: expected 200 "OK", got 503 "Service Unavailable"', "error", None)
    assert not mentions_fault("want 1000, got 500", "error", None)


def test_the_words_of_a_server_s_drivers_count_only_for_its_protocol():
    for protocol, is_recognized in ("postgres", True), ("redis", False):
        faulted = replace(request(f"{protocol}:SELECT"), fault="error", code="40P01")
        assert mentions_fault("cursor already closed", "drop-response", faulted) == is_recognized
        assert mentions_fault("ERROR: deadlock detected", "error", faulted) == is_recognized
