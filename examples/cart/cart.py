"""A shopping cart composed of CRDTs, so that any two versions of it merge without a conflict."""

import secrets
import time
from dataclasses import dataclass, field, replace
from functools import reduce
from typing import Annotated, Literal

import msgspec

from examples.web import RequestError
from orrery_client.crdt import GSet, LWWRegister, ORSet, PNCounter, SiblingSet


class Change(msgspec.Struct, frozen=True):
    action: Literal["add", "adjust", "remove", "note", "coupon"]
    value: Annotated[str, msgspec.Meta(min_length=1, max_length=200)]
    quantity: Annotated[int, msgspec.Meta(ge=-1000, le=1000)]


# Builds the type information now: msgspec can crash if two threads do so at once.
msgspec.json.Decoder(Change)


@dataclass(frozen=True)
class Cart:
    lines: ORSet = field(default_factory=ORSet)
    """One `ID:item` element per add. A line's counter is dropped with the line, so a removal leaves nothing behind."""
    quantities: dict[str, PNCounter] = field(default_factory=dict)
    note: LWWRegister = field(default_factory=LWWRegister)
    coupons: GSet = field(default_factory=GSet)

    def merge(self, other: "Cart") -> "Cart":
        lines = self.lines.merge(other.lines)
        zero = PNCounter()
        quantities = {line: self.quantities.get(line, zero).merge(other.quantities.get(line, zero)) for line in lines}
        return Cart(lines, quantities, self.note.merge(other.note), self.coupons.merge(other.coupons))

    def apply(self, writer: str, change: Change) -> "Cart":
        """Returns the cart after a change. Raises RequestError if the item is absent or the quantity would be below
        1.
        """
        if change.action == "note":
            return replace(self, note=self.note.set(writer, change.value.encode(), time.time_ns()))
        if change.action == "coupon":
            return replace(self, coupons=self.coupons.add(change.value))
        lines = self.lines
        found = [line for line in self.lines if line.partition(":")[2] == change.value]
        if change.action == "add":
            found = [f"{secrets.token_hex(8)}:{change.value}"]
            lines = lines.add(writer, *found)
        elif not found:
            raise RequestError(404, "the item is not in the cart on the reachable replicas")
        if change.action == "remove":
            lines = lines.remove(*found)
            return replace(self, lines=lines, quantities={line: self.quantities[line] for line in lines})
        total = sum(self.quantities.get(line, PNCounter()).value for line in found)
        if (quantity := (0 if change.action == "add" else max(1, total)) + change.quantity) < 1:
            raise RequestError(400, "the quantity must be at least 1; remove the item instead")
        counter = self.quantities.get(found[0], PNCounter()).increment(writer, quantity - total)
        return replace(self, lines=lines, quantities={**self.quantities, found[0]: counter})

    def to_bytes(self) -> bytes:
        counters = [self.quantities[line].to_bytes() for line in self.lines]
        return msgspec.msgpack.encode((self.lines.to_bytes(), counters, self.note.to_bytes(), self.coupons.to_bytes()))

    @staticmethod
    def from_bytes(data: bytes) -> "Cart":
        elements, counters, note, coupons = msgspec.msgpack.decode(data, type=tuple[bytes, list[bytes], bytes, bytes])
        lines = ORSet.from_bytes(elements)
        quantities = dict(zip(lines, map(PNCounter.from_bytes, counters), strict=True))
        return Cart(lines, quantities, LWWRegister.from_bytes(note), GSet.from_bytes(coupons))


def reconcile(versions: SiblingSet) -> Cart:
    """Merges the concurrent versions of a cart."""
    return reduce(Cart.merge, map(Cart.from_bytes, versions.values), Cart())


def describe(versions: SiblingSet) -> dict[str, object]:
    """Returns the JSON form of a cart. Concurrent decrements can take a counter below 1, which is shown as 1."""
    cart = reconcile(versions)
    totals = dict[str, int]()
    for line, counter in cart.quantities.items():
        item = line.partition(":")[2]
        totals[item] = totals.get(item, 0) + counter.value
    items = {item: max(1, total) for item, total in sorted(totals.items())}
    contents = {"items": items, "note": cart.note.value.decode(), "coupons": list(cart.coupons)}
    return {**contents, "siblings": len(versions.siblings), "clock": versions.context.counters}
