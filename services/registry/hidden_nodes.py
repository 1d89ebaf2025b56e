"""The nodes that a client is denied. As in Consul, queries also omit the instances and checks on them."""

from bisect import bisect_right
from operator import itemgetter
from typing import NamedTuple

from cluster.users.policy import Policy
from services.registry.domain import fold_case


class HiddenNodes(NamedTuple):
    """A set of node names. Equal sets compare equal, so that clients can share cached responses."""

    ranges: tuple[tuple[bytes, bytes], ...] = ()
    """Disjoint ranges in ascending order. An empty end means no upper bound."""

    @staticmethod
    def of(policy: Policy | None) -> "HiddenNodes":
        """Returns the nodes that a policy denies reading.

        Only denials of the kind `node` count. One without a kind is usually meant for services, and must not remove
        the instances of other services from discovery because their node has a similar name.
        """
        denials = [each for each in policy.grants if each.deny and each.kind == "node"] if policy is not None else []
        return HiddenNodes(tuple(Policy(denials).ranges("read")[1]) if denials else ())

    def includes(self, node: str) -> bool:
        if not self.ranges:
            return False
        name = fold_case(node).encode(errors="surrogatepass")
        at = bisect_right(self.ranges, name, key=itemgetter(0)) - 1
        return at >= 0 and (not self.ranges[at][1] or name < self.ranges[at][1])
