"""Evaluates lifecycle rules over a bucket's version listing."""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from services.objects.metadata.objects import ListedVersion
from services.objects.records import Upload, Version
from services.objects.rules.lifecycle import LifecycleRule, expiry_time_ms


class ExpiredVersion(NamedTuple):
    """An expired version or delete marker."""

    key: str
    version: Version
    is_present: bool
    """Whether this is the current version. In a versioned bucket, expiry then adds a delete marker."""


class LifecycleEvaluator:
    """Finds expired versions in an ordered listing, which may span any number of pages."""

    def __init__(self, rules: Iterable[LifecycleRule], now_ms: int, day_ms: int) -> None:
        self._rules = [rule for rule in rules if rule.is_enabled]
        self._now_ms = now_ms
        self._day_ms = day_ms
        self._key: str | None = None
        self._newer_ms = 0
        """The write time in ms of the previously listed version, at which the next version became noncurrent."""
        self._noncurrent = 0
        """The number of noncurrent versions seen so far for the object key that is being evaluated."""
        self._marker: Version | None = None
        """A delete marker that may be the key's only version."""

    def expired_versions(self, versions: Iterable[ListedVersion]) -> Iterator[ExpiredVersion]:
        for listed in versions:
            key = listed.key
            version = listed.version
            if key != self._key:
                yield from self.finish()
                self._key = key
                self._noncurrent = 0
                if listed.is_latest and version.is_delete_marker:
                    self._marker = version
                elif listed.is_latest and self._is_current_expired(key, version):
                    yield ExpiredVersion(key, version, is_present=True)
            if not listed.is_latest:
                self._marker = None
                if self._is_noncurrent_expired(key, version):
                    yield ExpiredVersion(key, version, is_present=False)
                self._noncurrent += 1
            self._newer_ms = version.modified_ms

    def finish(self) -> Iterator[ExpiredVersion]:
        """Yields the last key's delete marker if it is the only version and has expired."""
        marker, self._marker = self._marker, None
        if marker is not None and self._key is not None:
            for rule in self._rules:
                if rule.matches(self._key, marker) and (rule.expires_markers or self._is_expired_by_rule(rule, marker)):
                    yield ExpiredVersion(self._key, marker, is_present=False)
                    return

    def expired_uploads(self, uploads: Iterable[Upload]) -> Iterator[Upload]:
        for upload in uploads:
            if any(
                rule.abort_days
                and upload.key.startswith(rule.prefix)
                and expiry_time_ms(upload.started_ms, rule.abort_days, self._day_ms) <= self._now_ms
                for rule in self._rules
            ):
                yield upload

    def _is_current_expired(self, key: str, version: Version) -> bool:
        return any(rule.matches(key, version) and self._is_expired_by_rule(rule, version) for rule in self._rules)

    def _is_expired_by_rule(self, rule: LifecycleRule, version: Version) -> bool:
        expires_ms = rule.current_version_expiry_ms(version.modified_ms, self._day_ms)
        return expires_ms is not None and expires_ms <= self._now_ms

    def _is_noncurrent_expired(self, key: str, version: Version) -> bool:
        return any(
            rule.noncurrent_days
            and self._noncurrent >= rule.newer_noncurrent
            and rule.matches(key, version)
            and expiry_time_ms(self._newer_ms, rule.noncurrent_days, self._day_ms) <= self._now_ms
            for rule in self._rules
        )
