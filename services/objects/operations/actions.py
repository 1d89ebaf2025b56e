"""The actions of `orrery objects`. Progress goes to stderr, so that stdout is machine-readable."""

import json
import sys
from collections.abc import AsyncIterable
from typing import TYPE_CHECKING

from cluster.pb.orrery.objects.v1 import objects_pb2 as pb
from plugin.errors import OperatorError
from runtime.terminal import escape_unprintable, format_size, format_table, show_status

if TYPE_CHECKING:
    from cluster.pb.orrery.objects.v1.objects_pb2_grpc import AdminAsyncStub

DRIVE_HEADS = ("DRIVE", "NODE", "STATE", "USED", "FREE", "SHARDS", "TO REPAIR", "DIRECTORY")


async def verify(admin: "AdminAsyncStub", *, as_json: bool) -> int:
    """Prints one line or JSON object per problem that verification finds. Returns 1 if there are any."""
    findings = 0
    async for response in admin.Verify(pb.VerifyRequest()):
        if response.WhichOneof("what") == "progress":
            show_status(f"{response.progress:.0%}, {findings} findings")
            continue
        findings += 1
        show_status("")
        if as_json:
            line = json.dumps(_message_to_dict(response.finding))
        else:
            line = escape_unprintable(_describe_finding(response.finding))
        print(line, flush=True)
    show_status("")
    if not as_json:
        print(f"{findings} findings." if findings else "The drives match the metadata.")
    return 1 if findings else 0


async def repair(admin: "AdminAsyncStub", *, as_json: bool) -> int:
    """Runs a full repair scan and waits until all repairable blobs are repaired."""
    return await _show_scan_progress(admin.Repair(pb.RepairRequest()), "repaired", as_json=as_json)


async def rebalance(admin: "AdminAsyncStub", *, as_json: bool) -> int:
    """Runs a scan that rebalances blobs across the drives, and returns when it has finished."""
    return await _show_scan_progress(admin.Rebalance(pb.RebalanceRequest()), "repaired or moved", as_json=as_json)


async def drives(admin: "AdminAsyncStub", *, as_json: bool, states: list[str]) -> int:
    """Sets the drive states given in `states`, such as `3=draining`, and then prints one row per drive."""
    for assignment in states:
        number, _, state = assignment.partition("=")
        if not number.isdigit() or state.upper() not in ("ACTIVE", "DRAINING", "GONE"):
            raise OperatorError(
                f"{assignment!r} is not of the form 3=draining; the states are active, draining or gone"
            )
        await admin.SetDriveState(pb.SetDriveStateRequest(drive=int(number), state=pb.DriveState.Value(state.upper())))
    response = await admin.Drives(pb.DrivesRequest())
    if as_json:
        print(json.dumps([_message_to_dict(drive) for drive in response.drives]))
        return 0
    print(format_table(DRIVE_HEADS, drive_rows(response), sys.stdout))
    if warning := format_degraded_objects(response):
        print(warning)
    return 0


def drive_rows(response: pb.DrivesResponse) -> list[tuple[str, ...]]:
    """Returns the rows of the table that `orrery objects drives` prints."""
    rows: list[tuple[str, ...]] = []
    for drive in response.drives:
        is_away = drive.state != pb.DriveState.GONE and not drive.reachable
        state = "away" if is_away else pb.DriveState.Name(drive.state).lower()
        used, free, shards = _format_drive_usage(drive) if drive.reachable else ("-", "-", "-")
        to_repair = "?" if response.counting else str(drive.lacking)
        rows.append((str(drive.number), drive.node, state, used, free, shards, to_repair, drive.directory or "?"))
    return rows


def format_degraded_objects(response: pb.DrivesResponse) -> str:
    """Returns a message that counts the objects with missing shards, or an empty string if there are none."""
    if response.counting:
        return "Degraded objects are still being counted."
    if not response.endangered:
        return ""
    return (
        f"{response.endangered} objects or parts of them lack shards: {response.last_chance} would be lost"
        f" with one more drive, {response.unreadable} cannot be read now."
    )


def _format_drive_usage(drive: pb.Drive) -> tuple[str, str, str]:
    return format_size(drive.used_bytes), format_size(drive.free_bytes), f"{drive.shards:,}"


async def _show_scan_progress(work: AsyncIterable[pb.WorkProgress], verb: str, *, as_json: bool) -> int:
    last = pb.WorkProgress()
    async for last in work:
        show_status(f"{last.progress:.0%}, {last.repaired} blobs {verb}, {last.lacking} remaining")
    show_status("")
    if as_json:
        print(json.dumps({"repaired": last.repaired, "lacking": last.lacking}))
        return 0
    print(f"{last.repaired} blobs {verb}.")
    if last.lacking:
        print(f"{last.lacking} still lack shards: see `orrery objects drives`.")
    return 0


def _message_to_dict(message: pb.Drive | pb.Finding) -> dict[str, object]:
    """Returns all fields of a message, with enum values as names."""
    fields: dict[str, object] = {field.name: getattr(message, field.name) for field in message.DESCRIPTOR.fields}
    if isinstance(message, pb.Finding):
        return fields | {"kind": pb.Finding.Kind.Name(message.kind).lower()}
    return fields | {"state": pb.DriveState.Name(message.state).lower()}


def _describe_finding(finding: pb.Finding) -> str:
    if finding.kind == pb.Finding.UNREACHABLE:
        return f"drive {finding.drive} does not respond"
    if finding.kind == pb.Finding.ORPHANED:
        return f"drive {finding.drive} has {finding.shards} shards of {finding.blob}, which nothing refers to"
    name = f"{finding.bucket}/{finding.key}" if finding.key else f"a multipart upload to {finding.bucket}"
    return f"drive {finding.drive} lacks {finding.shards} shards of {name}"
