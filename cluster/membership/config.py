"""The options of a member, and the `[membership]` configuration section from which they are derived."""

import base64
import binascii
from dataclasses import dataclass, field
from typing import Annotated

import msgspec
from msgspec import Meta

from cluster.membership.core import SwimConfig
from cluster.membership.envelope import KEY_BYTES
from net.http.address import split_address

COARSE_TICK_MS = 250
FINE_TICK_MS = 100
"""The default coarse and fine tick lengths in milliseconds. Ticks cause most wakeups of an idle process."""
NACK_SHARE = 0.8
"""Fraction of the probe timeout after which an indirect prober sends a nack (Lifeguard, section IV.A)."""


@dataclass(frozen=True, slots=True)
class MembershipOptions:
    """The options of a member. Raises ValueError, naming the field, for an invalid value."""

    name: str
    """The member's name: unique in the cluster and stable across restarts."""
    listen: str = "127.0.0.1:0"
    """`host:port` for UDP and TCP. Port 0 selects a port that is free for both."""
    advertise: str = ""
    """`host:port` at which other members reach `listen`; defaults to `listen`. A name is resolved once, at startup."""
    seeds: tuple[str, ...] = ()
    """`host:port` of members to contact when joining. May include this member's own address."""
    label: str = "orrery"
    """The name of the cluster. Packets from other clusters are dropped."""
    keys: tuple[bytes, ...] = ()
    """The cluster keys. The first key encrypts; any key decrypts. Without keys, gossip is sent in plaintext."""
    seal_outgoing: bool = True
    """Whether to encrypt outgoing packets if keys are set. Disable only while adding keys to a running cluster."""
    refuse_unsealed: bool = True
    """Whether to reject plaintext packets if there are keys. Disable only while adding keys to a running cluster."""
    tick_s: float = 0.1
    """The duration of a tick in seconds. All times in `swim` are measured in ticks."""
    join_retry_s: float = 1.0
    """Initial pause between join attempts. It doubles up to `seeds_refresh_s`."""
    seeds_refresh_s: float = 30.0
    """The interval in seconds at which seed names are resolved again, because container addresses change."""
    stream_s_max: float = 10.0
    """The timeout in seconds of a membership exchange on a TCP stream."""
    streams_out_max: int = 16
    """Maximum number of concurrent outgoing TCP streams. Streams beyond this limit are dropped."""
    streams_in_max: int = 64
    """Maximum number of incoming streams. The oldest is closed to admit a new one."""
    watch_events_max: int = 1_024
    """Maximum number of unread events per watcher. Above this, they are replaced by RESET."""
    swim: SwimConfig = field(default_factory=SwimConfig)

    def __post_init__(self) -> None:
        for address in (self.listen, *self.seeds):
            split_address(address)
        if self.advertise:
            split_address(self.advertise)
        for name in ("tick_s", "join_retry_s", "seeds_refresh_s", "stream_s_max"):
            if getattr(self, name) <= 0:
                raise ValueError(f"{name} must be positive, not {getattr(self, name)}")
        for name in ("streams_out_max", "streams_in_max", "watch_events_max"):
            if getattr(self, name) < 1:
                raise ValueError(f"{name} must be at least 1, not {getattr(self, name)}")


class MembershipSection(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The `[membership]` configuration section, which sets up the gossip protocol."""

    listen: str = ""
    """host:port for gossip, over both UDP and TCP. If empty, this process does not join the membership, so gossip
    cannot detect its failure.
    """
    advertise: str = ""
    """host:port at which other members reach `listen`. Defaults to `listen`, which then must not be 0.0.0.0. A wrong
    value causes other members to declare this process dead.
    """
    seeds: tuple[str, ...] = ()
    """host:port of members to contact when joining; all processes may use the same list. Two or three stable addresses
    are enough. If empty, the process waits to be contacted.
    """
    cluster: Annotated[str, Meta(min_length=1, max_length=64)] = "orrery"
    """The name of the cluster. Packets from other clusters are dropped, so a wrong address never merges
    two clusters.
    """
    keys: tuple[str, ...] = ()
    """Base64 keys of 16, 24 or 32 bytes, shared by all members. The first key encrypts; any key decrypts. kv members
    also use them to authenticate each other. If empty, gossip is unencrypted and unauthenticated, and kv's peer port
    must be a loopback address.
    """
    keys_file: str = ""
    """A file with one key per line, as an alternative to `keys` that keeps them out of the configuration. `orrery
    serve` reads it at startup.
    """
    seal_outgoing: bool = True
    """Whether to encrypt gossip and authenticate to kv members if keys are set. Set to false only while adding keys to
    a running cluster.
    """
    refuse_unsealed: bool = True
    """Whether to reject unencrypted gossip and unauthenticated kv members if keys are set. Set to false only while
    adding keys to a running cluster.
    """
    tick_ms: Annotated[int, Meta(ge=0, le=1000)] = 0
    """Timer resolution in milliseconds. Shorter ticks use more CPU. 0 selects 250, or 100 if probe_interval_ms or
    probe_timeout_ms is not a multiple of 250.
    """
    probe_interval_ms: Annotated[int, Meta(ge=50, le=60_000)] = 1_000
    """Milliseconds between probes sent by a member. Doubling it doubles the failure detection time and halves the
    traffic.
    """
    probe_timeout_ms: Annotated[int, Meta(ge=10, le=30_000)] = 500
    """Milliseconds to wait for an ack before probing indirectly. Set it above the slowest round trip, and to at most
    half of probe_interval_ms.
    """
    gossip_interval_ms: Annotated[int, Meta(ge=5, le=10_000)] = 200
    """Milliseconds between gossip rounds while there are updates to broadcast."""
    suspicion_factor: Annotated[int, Meta(ge=1, le=20)] = 4
    """The minimum suspicion timeout is this factor times the probe interval times log10 of the number of members. Lower
    values detect failures sooner but cause more false positives.
    """
    reap_s: Annotated[int, Meta(ge=60, le=2_592_000)] = 86_400
    """Seconds for which a dead member is remembered and reconnection is attempted. A member that is down for longer
    must rejoin through its seeds.
    """


def membership_options(section: MembershipSection, name: str) -> MembershipOptions | None:
    """Returns the membership options of member `name`, or None if membership is disabled. Raises ValueError."""
    if not section.listen:
        return None
    is_coarse = section.probe_interval_ms % COARSE_TICK_MS == 0 and section.probe_timeout_ms % COARSE_TICK_MS == 0
    tick_ms = section.tick_ms or (COARSE_TICK_MS if is_coarse else FINE_TICK_MS)
    timeout_ticks = max(1, round(section.probe_timeout_ms / tick_ms))
    interval_ticks = max(2, round(section.probe_interval_ms / tick_ms))
    if 2 * timeout_ticks > interval_ticks:
        raise ValueError("membership.probe_timeout_ms must be at most half of membership.probe_interval_ms")
    nack_ticks_max = interval_ticks - timeout_ticks - 1  # The nack must be sent before the probe's interval ends.
    nack_ticks = max(1, int(NACK_SHARE * timeout_ticks))
    nack_ticks = min(nack_ticks, nack_ticks_max)
    swim = SwimConfig(
        probe_interval_ticks=interval_ticks,
        probe_timeout_ticks=timeout_ticks,
        nack_ticks=max(1, nack_ticks),
        # If there is no time for a nack, there is no time for indirect probes either.
        helpers=SwimConfig().helpers if nack_ticks >= 1 else 0,
        gossip_ticks=max(1, round(section.gossip_interval_ms / tick_ms)),
        suspicion_factor=section.suspicion_factor,
        sync_ticks=max(1, 30_000 // tick_ms),
        first_sync_ticks=max(1, 500 // tick_ms),
        reconnect_ticks=max(1, 10_000 // tick_ms),
        reap_ticks=section.reap_s * 1_000 // tick_ms,
        challenge_ticks=max(5, 2 * interval_ticks),
    )
    return MembershipOptions(
        name=name,
        listen=section.listen,
        advertise=section.advertise,
        seeds=section.seeds,
        label=section.cluster,
        # The keys file may not have been read yet, because this function also validates configurations.
        keys=tuple(_decode_key(text) for text in section.keys),
        seal_outgoing=section.seal_outgoing,
        refuse_unsealed=section.refuse_unsealed,
        tick_s=tick_ms / 1_000,
        swim=swim,
    )


def membership_keys(section: MembershipSection) -> tuple[bytes, ...]:
    """Returns the cluster keys, if any, with the encryption key first. Raises ValueError."""
    if section.keys_file and not section.keys:
        # Fail here, or the process would silently run without the configured keys.
        raise ValueError("membership.keys_file was not read; start the process with `orrery serve`, which reads it")
    return tuple(_decode_key(text) for text in section.keys)


def _decode_key(text: str) -> bytes:
    try:
        key = base64.b64decode(text, validate=True)
    except binascii.Error as error:
        raise ValueError("membership.keys: a key is not base64") from error
    if len(key) not in KEY_BYTES:
        raise ValueError(f"membership.keys: a key must have 16, 24 or 32 bytes, not {len(key)}")
    return key
