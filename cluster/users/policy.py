"""Compiles grants into sorted ranges, so that a check is a binary search. A denial overrides any allowance."""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable
from functools import partial

from cluster.pipeline.permissions import Resource
from cluster.users.records import ALL, Grant

COMPILED_MAX = 256


class _Ranges:
    """Disjoint ranges in ascending order. An empty end means no upper bound."""

    def __init__(self, grants: Iterable[Grant]) -> None:
        self.starts: list[bytes] = []
        self.ends: list[bytes] = []
        for start, end in sorted((grant.start, grant.end) for grant in grants):
            if not self.ends or (self.ends[-1] and self.ends[-1] < start):
                self.starts.append(start)
                self.ends.append(end)
                continue
            # The range overlaps or touches the previous one, so the two are merged.
            previous_end = self.ends[-1]
            if previous_end:
                self.ends[-1] = max(previous_end, end) if end else b""

    def covers(self, start: bytes, end: bytes) -> bool:
        """Returns whether one range contains all of [start, end)."""
        index = bisect_right(self.starts, start) - 1
        if index < 0:
            return False
        range_end = self.ends[index]
        if not range_end:
            return True
        if not end:
            return False
        return start < range_end and end <= range_end

    def overlaps(self, start: bytes, end: bytes) -> bool:
        """Returns whether any range contains a part of [start, end)."""
        ranges_before_end = bisect_left(self.starts, end) if end else len(self.starts)
        if not ranges_before_end:
            return False
        range_end = self.ends[ranges_before_end - 1]
        return not range_end or range_end > start


class Policy:
    """The grants of one user in one service."""

    def __init__(self, grants: Iterable[Grant]) -> None:
        self.grants = tuple(grants)
        self.granted_actions = {action for grant in self.grants if not grant.deny for action in grant.actions}
        """The actions that are granted on at least one resource."""
        self._compiled: dict[tuple[str, str], tuple[_Ranges, _Ranges]] = {}
        """The allowed and the denied ranges, by action and resource kind."""
        self._checks: dict[tuple[tuple[str, ...], str], Callable[[Resource], bool] | None] = {}

    def allows(self, action: str, resource: Resource = None, kind: str = "") -> bool:
        """Returns whether the action is allowed on all of `resource`."""
        allowed, denied = self._compiled.get((action, kind)) or self._compile(action, kind)
        if resource is None:
            start = end = b""
        elif isinstance(resource, tuple):
            start, end = resource
        else:
            start = resource.encode(errors="surrogatepass") if isinstance(resource, str) else resource
            end = start + b"\0"
        if not allowed.covers(start, end):
            return False
        return not denied.starts or not denied.overlaps(start, end)

    def compile_check(self, actions: tuple[str, ...], kind: str) -> Callable[[Resource], bool] | None:
        """Returns a function that is true if `allows` is true for all `actions`, or None if it always would be."""
        key = actions, kind
        if key not in self._checks:
            restricted = [action for action in actions if not self.allows(action, None, kind)]
            self._checks[key] = self._make_check(restricted, kind) if restricted else None
        return self._checks[key]

    def _make_check(self, actions: list[str], kind: str) -> Callable[[Resource], bool]:
        def allows_all(resource: Resource) -> bool:
            return all(self.allows(action, resource, kind) for action in actions)

        allowed, denied = self._compile(actions[0], kind)
        if len(actions) > 1:
            return allows_all
        is_one_bounded_range = len(allowed.starts) == 1 and allowed.ends[0] != b""
        if denied.starts or not is_one_bounded_range:
            return partial(self.allows, actions[0], kind=kind)
        # A single range, such as one prefix, needs no binary search.
        low = allowed.starts[0]
        high = allowed.ends[0]

        def is_in_only_range(resource: Resource) -> bool:
            if type(resource) is bytes:
                return low <= resource < high
            if type(resource) is tuple:
                start, end = resource
                return low <= start < high and end != b"" and end <= high
            return self.allows(actions[0], resource, kind)

        return is_in_only_range

    def ranges(self, action: str) -> tuple[list[tuple[bytes, bytes]], list[tuple[bytes, bytes]]]:
        """Returns the allowed and the denied ranges of an action, each disjoint and in ascending order."""
        allowed, denied = self._compiled.get((action, "")) or self._compile(action, "")
        return list(zip(allowed.starts, allowed.ends, strict=True)), list(zip(denied.starts, denied.ends, strict=True))

    def permitted_ranges(self, action: str) -> list[tuple[bytes, bytes]]:
        """Returns the ranges in which an action is allowed and not denied, disjoint and in ascending order."""
        allowed, denied = self.ranges(action)
        # A permitted range starts where an allowance starts or a denial ends, and the reverse holds for its end.
        starts = sorted({start for start, _ in allowed} | {end for _, end in denied if end})
        ends = sorted({end for _, end in allowed if end} | {start for start, _ in denied})
        permitted = []
        for start in starts:
            if self.allows(action, start):
                index = bisect_right(ends, start)
                end = ends[index] if index < len(ends) else b""
                permitted.append((start, end))
        return permitted

    def denies(self, action: str, resource: str | tuple[bytes, bytes], kind: str = "") -> bool:
        """Returns whether a denial applies to the action on any part of `resource`."""
        if isinstance(resource, str):
            start = resource.encode(errors="surrogatepass")
            resource = start, start + b"\0"
        _, denied = self._compiled.get((action, kind)) or self._compile(action, kind)
        return denied.overlaps(*resource)

    def allows_part(self, action: str, resource: tuple[bytes, bytes]) -> bool:
        """Returns whether a grant allows the action on part of a range, and the range is not denied as a whole."""
        allowed, denied = self._compiled.get((action, "")) or self._compile(action, "")
        return allowed.overlaps(*resource) and not denied.covers(*resource)

    def _compile(self, action: str, kind: str) -> tuple[_Ranges, _Ranges]:
        if len(self._compiled) >= COMPILED_MAX:
            self._compiled.clear()
        allowances = []
        denials = []
        for grant in self.grants:
            if action not in grant.actions and ALL not in grant.actions:
                continue
            matches_kind = grant.kind in ("", kind)
            if grant.deny:
                # A check without a kind may concern resources of any kind, so every denial applies to it.
                if matches_kind or not kind:
                    denials.append(grant)
            elif matches_kind:
                allowances.append(grant)
        ranges = _Ranges(allowances), _Ranges(denials)
        self._compiled[action, kind] = ranges
        return ranges
