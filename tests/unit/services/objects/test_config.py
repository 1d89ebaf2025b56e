import pytest

from services.objects.config import ObjectsSection


def test_the_number_of_replicas_cannot_be_set_for_fixed_metadata_nodes() -> None:
    members = tuple(f"{name}={name}:9001" for name in "abc")
    ObjectsSection(members=members, replicas=5)
    ObjectsSection(members=members, metadata_nodes=("a", "b", "c"))
    with pytest.raises(ValueError, match="replicas cannot be set together with metadata_nodes"):
        ObjectsSection(members=members, metadata_nodes=("a", "b", "c"), replicas=3)
