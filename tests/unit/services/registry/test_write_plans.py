"""Every check that can be registered can also change its state."""

import msgspec
import pytest

from services.registry.catalogue import MemoryCatalogue
from services.registry.domain import CheckDefinition, CheckKind, CheckState, Health, RegistryNode
from services.registry.interface import InvalidRequest
from services.registry.limits import CHECK_DEFINITION_BYTES_MAX, OUTPUT_BYTES_MAX, RECORD_BYTES_MAX
from services.registry.records import Key, KeyKind, RecordUpdate, encode_value
from services.registry.write_plans import plan_check_state, plan_check_upsert
from tests.unit.services.registry.test_registrar import FakeClock


def definition_of(size: int) -> CheckDefinition:
    definition = CheckDefinition(id="c", name="c", kind=CheckKind.TTL, ttl_ms=1000, notes="n")
    return msgspec.structs.replace(definition, notes="n" * (size + 1 - len(msgspec.json.encode(definition))))


@pytest.mark.parametrize("character", ["a", '"', "€"])
def test_the_largest_check_can_become_critical(character):
    state = CheckState(Health.CRITICAL, character * OUTPUT_BYTES_MAX, 2**53, 2**53, penalty=1 / 3, held=True)
    (write,) = plan_check_state("node", definition_of(CHECK_DEFINITION_BYTES_MAX), state, 1).writes.values()
    assert len(encode_value(write.value)) <= RECORD_BYTES_MAX
    assert write.value.state.health is Health.CRITICAL
    assert write.value.state.output.startswith(character)


def test_a_check_without_room_for_its_state_is_rejected():
    catalogue = MemoryCatalogue(FakeClock())
    catalogue.apply([RecordUpdate(Key(KeyKind.NODE, "node"), RegistryNode("node", "10.0.0.1"), 1)], 1)
    assert plan_check_upsert(catalogue, "node", definition_of(CHECK_DEFINITION_BYTES_MAX), None, now_ms=1).writes
    with pytest.raises(InvalidRequest, match="at most 261632"):
        plan_check_upsert(catalogue, "node", definition_of(CHECK_DEFINITION_BYTES_MAX + 1), None, now_ms=1)
