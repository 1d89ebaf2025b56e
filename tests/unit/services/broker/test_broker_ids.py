"""Tests that all brokers agree on broker IDs, and that an ID is never reused."""

from cluster.service.members import ClusterIdentity, Member, build_identity
from services.broker.broker_ids import BrokerIdMap
from services.broker.catalog import AssignBrokerId, BrokerRecord, Catalog, DecommissionBroker, RegisterBroker

TOKEN = "t"


def identity(name: str, *others: str, joined_as: int = 0) -> ClusterIdentity:
    return build_identity(
        TOKEN, name, [f"{each}=127.0.0.1:{port}" for port, each in enumerate((name, *others), 1)], joined_as
    )


def test_reregistering_broker_cancels_its_removal() -> None:
    catalog = Catalog()
    for number in (2, 3, 3):
        DecommissionBroker(number).apply(catalog)
    RegisterBroker(BrokerRecord(2, "broker-2", {})).apply(catalog)
    assert catalog.leaving == [3]


def test_initial_brokers_are_numbered_by_name_and_others_by_catalog() -> None:
    catalog = Catalog()
    first = identity("broker-1", "broker-3", "broker-2")
    founder = BrokerIdMap(first, TOKEN, catalog, has_joined=False)
    assert [founder()[member.id] for member in sorted(first.members, key=lambda each: each.name)] == [1, 2, 3]

    newcomer = identity("broker-4", "broker-2", joined_as=77)
    joined = BrokerIdMap(newcomer, TOKEN, catalog, has_joined=True)
    assert joined() == {}, "there is no catalog yet"
    catalog.brokers.update({number: BrokerRecord(number, f"broker-{number}", {}) for number in (1, 2)})
    # The third broker has never started, but its ID is reserved.
    assert AssignBrokerId(77, 4).apply(catalog) == AssignBrokerId(77, 4).apply(catalog) == 4
    for known in (first, newcomer):
        known.set_members([*first.members, newcomer.member])
    catalog.brokers[3] = BrokerRecord(3, "broker-3", {})
    assert founder() == joined()
    assert sorted(founder().values()) == [1, 2, 3, 4]

    first.set_members(member for member in first.members if member.id != 77)
    assert sorted(founder().values()) == [1, 2, 3]
    first.set_members([*first.members, Member(78, "broker-4", "127.0.0.1:4")])
    assert AssignBrokerId(78, 5).apply(catalog) == 5, "under its old name it is another one"
