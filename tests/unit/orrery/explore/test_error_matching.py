"""Tests the recognition of a fault's error in text."""

from orrery.explore.error_matching import mentions_fault


def test_an_application_s_value_is_not_a_grpc_status():
    assert not mentions_fault("assert 'UNAVAILABLE' == 'IN_STOCK'", "drop-response", None)
    assert mentions_fault("Error: 14 UNAVAILABLE: read failed", "drop-response", None)
    assert mentions_fault("status = StatusCode.UNAVAILABLE", "drop-response", None)


def test_a_go_transport_error_is_recognized_in_go_syntax():
    text = 'Expected nil, but got: &url.Error{Op:"Put", Err:(*errors.errorString)(0x134ae90)}'
    assert mentions_fault(text, "drop-response", None)
