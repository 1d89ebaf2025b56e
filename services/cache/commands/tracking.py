"""CLIENT TRACKING and related commands for client-side caching."""

from itertools import combinations

from services.cache.commands.table import Argv, command
from services.cache.dispatch.modes import TrackingOptions
from services.cache.dispatch.session import Session
from services.cache.protocol.arguments import parse_integer
from services.cache.protocol.reply import SYNTAX, CommandError, Reply, SetReply

_FLAGS = "noscript loading stale"


@command("CLIENT TRACKING", -3, _FLAGS, "connection")
def client_tracking(session: Session, argv: Argv) -> Reply:
    """Enables or disables invalidation messages for client-side caching."""
    tracking = _parse_options(session, argv[3:])
    node = session.node
    if argv[2].upper() == b"ON":
        _validate_options(tracking, session.modes.tracking)
        if tracking.is_broadcast and not tracking.prefixes:
            tracking.prefixes[b""] = None
        node.tracker.enable(session, tracking)
    elif argv[2].upper() == b"OFF":
        node.tracker.disable(session)
    else:
        raise CommandError(SYNTAX)
    node.refresh_fast_path()
    return "OK"


def _parse_options(session: Session, options: Argv) -> TrackingOptions:
    tracking = TrackingOptions()
    rest = list(reversed(options))
    while rest:
        match rest.pop().upper():
            case b"REDIRECT" if rest:
                if tracking.redirect:
                    raise CommandError("ERR A client can only redirect to a single other client")
                tracking.redirect = parse_integer(rest.pop())
                if tracking.redirect not in session.node.sessions:
                    raise CommandError("ERR The client ID you want redirect to does not exist")
            case b"BCAST":
                tracking.is_broadcast = True
            case b"OPTIN":
                tracking.opts_in = True
            case b"OPTOUT":
                tracking.opts_out = True
            case b"NOLOOP":
                tracking.skips_own = True
            case b"PREFIX" if rest:
                tracking.prefixes[rest.pop()] = None
            case _:
                raise CommandError(SYNTAX)
    return tracking


def _validate_options(wanted: TrackingOptions, current: TrackingOptions | None) -> None:
    """Raises CommandError if the options conflict with each other or with the current ones."""
    otherwise = "before disabling tracking for this client, and then re-enabling it with a different mode."
    if wanted.prefixes and not wanted.is_broadcast:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if current is not None and current.is_broadcast != wanted.is_broadcast:
        raise CommandError(f"ERR You can't switch BCAST mode on/off {otherwise}")
    if wanted.is_broadcast and (wanted.opts_in or wanted.opts_out):
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if wanted.opts_in and wanted.opts_out:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if current is not None and ((wanted.opts_in and current.opts_out) or (wanted.opts_out and current.opts_in)):
        raise CommandError(f"ERR You can't switch OPTIN/OPTOUT mode {otherwise}")
    known = () if current is None else current.prefixes
    pairs = [(prefix, other, "an existing") for prefix in wanted.prefixes for other in known if prefix != other]
    pairs += [(prefix, other, "another provided") for prefix, other in combinations(wanted.prefixes, 2)]
    for prefix, other, which in pairs:
        if prefix.startswith(other) or other.startswith(prefix):
            shown, second = (text.decode("utf-8", "surrogateescape") for text in (prefix, other))
            raise CommandError(
                f"ERR Prefix '{shown}' overlaps with {which} prefix '{second}'. Prefixes for a single client must not "
                "overlap."
            )


@command("CLIENT CACHING", 3, _FLAGS, "connection")
def client_caching(session: Session, argv: Argv) -> Reply:
    """Sets whether the next command's keys are tracked, in OPTIN or OPTOUT mode."""
    tracking = session.modes.tracking
    choice = argv[2].upper()
    if tracking is None:
        raise CommandError(
            "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode "
            "enabled"
        )
    if choice not in {b"YES", b"NO"}:
        raise CommandError(SYNTAX)
    if not (tracking.opts_in if choice == b"YES" else tracking.opts_out):
        mode = "OPTIN" if choice == b"YES" else "OPTOUT"
        raise CommandError(
            f"ERR CLIENT CACHING {choice.decode()} is only valid when tracking is enabled in {mode} mode."
        )
    tracking.is_next_other = True
    return "OK"


@command("CLIENT GETREDIR", 2, _FLAGS, "connection")
def client_getredir(session: Session, _: Argv) -> Reply:
    """Returns the client ID that receives invalidations: 0 for this connection, -1 if tracking is off."""
    return -1 if session.modes.tracking is None else session.modes.tracking.redirect


@command("CLIENT TRACKINGINFO", 2, _FLAGS, "connection")
def describe_tracking(session: Session, argv: Argv) -> Reply:
    """Returns the tracking settings of the connection."""
    tracking = session.modes.tracking
    flags = {b"off": True}
    if tracking is not None:
        flags = {
            b"on": True,
            b"bcast": tracking.is_broadcast,
            b"optin": tracking.opts_in,
            b"caching-yes": tracking.opts_in and tracking.is_next_other,
            b"optout": tracking.opts_out,
            b"caching-no": tracking.opts_out and tracking.is_next_other,
            b"noloop": tracking.skips_own,
            b"broken_redirect": tracking.is_broken,
        }
    return {
        b"flags": SetReply(flag for flag, is_set in flags.items() if is_set),
        b"redirect": client_getredir(session, argv),
        b"prefixes": [] if tracking is None else sorted(tracking.prefixes),
    }
