"""Tests the validation of SQS message attributes."""

from services.broker.api.sqs.messages import _is_number


def test_the_exponent_of_a_number_needs_digits() -> None:
    assert all(map(_is_number, ["1e5", "-.5E+10", "1."]))
    assert not any(map(_is_number, ["0E", "+.5e", "1e-"]))
