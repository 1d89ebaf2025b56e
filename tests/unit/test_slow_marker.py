"""conftest.py marks property tests and the tests of slow fixtures as slow, and no others."""

import pytest
from hypothesis import given
from hypothesis import strategies as st


@pytest.fixture(scope="module")
def server(slow_fixture):
    """Represents a fixture that starts a process."""


@pytest.fixture(scope="module")
def slow_tests(request):
    return {item.name for item in request.session.items if item.get_closest_marker("slow")}


def test_a_plain_test_is_quick(request):
    assert not request.node.get_closest_marker("slow")


def test_a_test_of_a_slow_fixture_is_slow(server, request):
    assert request.node.get_closest_marker("slow")


@given(value=st.none())
def test_a_property_test_is_slow(slow_tests, value):
    assert "test_a_property_test_is_slow" in slow_tests
