"""The fault rules that a controller has added for `Cluster.fault`."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

from cluster.pipeline.faults.distribution import RuleList
from cluster.pipeline.faults.messages import NewRule, RuleStatus
from orrery.faults.client import FaultClient, local_client
from orrery.faults.misses import describe_miss
from orrery.requests.cluster_log import cluster_logs
from plugin.errors import OperatorError
from plugin.local.state import ClusterDirectory

COUNTS = ("matches", "hits", "uncounted")


class OwnedRules:
    """Remembers each node's last counts, because a node loses them when it is killed, healed or reset."""

    def __init__(self, directory: ClusterDirectory) -> None:
        self._directory = directory
        self._statuses: dict[str, dict[str, RuleStatus]] = {}
        """The last status of each rule in effect, by the rule's ID and the node's name."""
        self._pending_removals: set[str] = set()
        """The IDs of removed rules that a paused node may still have."""

    def add(self, rule: str, probability: float, seed: int | None) -> str:
        """Adds a rule and returns its ID. Raises OperatorError unless all nodes that run and are not paused respond."""
        state = self._directory.require_state()
        added = local_client(self._directory, state).add(NewRule(rule, probability, seed))
        rule_id = added.rules[0].id
        self._statuses[rule_id] = {}
        for name, reason in sorted(added.failures.items()):
            if state.nodes[name].is_active:
                self.remove(rule_id)
                raise OperatorError(f"cannot add the rule to {name}: {reason}")
        return rule_id

    def counts(self, rule_id: str) -> dict[str, int]:
        """Returns the current sums of a rule's counts. Raises OperatorError if a running node does not respond."""
        _require_no_failure(self._call_nodes(), "read the rule's counts from")
        return self._sums(rule_id)

    def remove(self, rule_id: str) -> dict[str, int | str]:
        """Removes a rule. Returns its final counts, and a warning as `miss` if it had no hit.

        Raises OperatorError if a running node does not respond.
        """
        failures = self._call_nodes(rule_id)
        if failures or not self._are_all_active():
            self._pending_removals.add(rule_id)
        result: dict[str, int | str] = {**self._sums(rule_id)}
        statuses = list(self._statuses.pop(rule_id).values())
        if statuses and not result["hits"]:
            result["miss"] = describe_miss(statuses[0].rule, statuses)
        _require_no_failure(failures, "remove the rule from")
        return result

    def synchronize(self) -> None:
        """Saves the counts and repeats pending removals. Call it before nodes stop responding and after they resume."""
        if self._statuses:
            self._call_nodes()
        for rule_id in tuple(self._pending_removals):
            if not self._call_nodes(rule_id) and self._are_all_active():
                self._pending_removals.remove(rule_id)

    def close(self) -> None:
        """Removes all rules from a cluster that outlives the controller."""
        with suppress(OperatorError, OSError):  # The cluster has been deleted.
            for rule_id in (*self._statuses, *self._pending_removals):
                self._call_nodes(rule_id)

    def _are_all_active(self) -> bool:
        return all(node.is_active for node in self._directory.require_state().nodes.values())

    def _sums(self, rule_id: str) -> dict[str, int]:
        return {name: sum(getattr(each, name) for each in self._statuses[rule_id].values()) for name in COUNTS}

    def _call_nodes(self, removed_id: str = "") -> dict[str, str]:
        """Reads the rules of each active node, or removes one rule. Saves the statuses, and returns the failures."""
        state = self._directory.require_state()
        clients = [
            FaultClient([node]) for node in cluster_logs(self._directory, state) if state.nodes[node.name].is_active
        ]

        def call(client: FaultClient) -> RuleList:
            return client.remove(removed_id) if removed_id else client.read()

        failures: dict[str, str] = {}
        with ThreadPoolExecutor(max(1, len(clients))) as pool:
            for result in pool.map(call, clients):
                failures |= result.failures
                for status in result.rules:
                    if status.id in self._statuses:
                        self._statuses[status.id][status.nodes[0]] = status
        return failures


def _require_no_failure(failures: dict[str, str], action: str) -> None:
    if failures:
        raise OperatorError(f"cannot {action} {min(failures)}: {failures[min(failures)]}")
