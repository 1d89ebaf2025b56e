import pytest

from runtime.time_zones import named_zone


def test_a_known_name():
    assert named_zone("Etc/GMT+1").key == "Etc/GMT+1"


@pytest.mark.parametrize("name", ["", "Europe", "Europe/__init__/x", "a/" * 600, "../x", "tzdata.zi", "localtime"])
def test_any_other_name_is_a_value_error(name):
    with pytest.raises(ValueError, match="unknown time zone"):
        named_zone(name)
