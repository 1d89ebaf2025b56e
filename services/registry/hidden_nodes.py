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
        if policy is None:
            return HiddenNodes()
        denials = [grant for grant in policy.grants if grant.deny and grant.kind == "node"]
        if not denials:
            return HiddenNodes()
        _, denied_ranges = Policy(denials).ranges("read")
        return HiddenNodes(tuple(denied_ranges))

    def includes(self, node: str) -> bool:
        if not self.ranges:
            return False
        name = fold_case(node).encode(errors="surrogatepass")
        # Only the last range that starts at or before the name can contain it.
        index = bisect_right(self.ranges, name, key=itemgetter(0)) - 1
        if index < 0:
            return False
        _, end = self.ranges[index]
        return not end or name < end
