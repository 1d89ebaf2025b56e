"""The arguments of `orrery objects`. The exit code is 0 on success and 1 if `verify` finds a problem."""

import argparse
from collections.abc import Callable, Coroutine

from plugin.arguments import add_addresses_option, add_data_dir, add_subcommand_parser
from services.objects.operations.mirror.command import add_mirror_arguments
from services.objects.operations.users_command import add_keys_arguments, add_users_arguments

ENDPOINTS = "ORRERY_OBJECTS_ENDPOINTS"


def add_arguments(objects: argparse.ArgumentParser) -> None:
    """Adds the subcommands and options of `orrery objects` to the parser."""
    actions = objects.add_subparsers(
        dest="action", metavar="mirror|users|keys|verify|repair|drives|rebalance", required=True
    )

    def add_command(name: str, text: str, *, over_grpc: bool = True) -> argparse.ArgumentParser:
        command = add_subcommand_parser(actions, name, text)
        add_data_dir(command)
        if over_grpc:
            add_addresses_option(command, "--endpoints", ENDPOINTS, "gRPC ports of the object store")
        return command

    add_mirror_arguments(
        add_command("mirror", "mirror a bucket to another one, in this or any other S3 store", over_grpc=False)
    )
    add_users_arguments(add_command("users", "manage the object store's users", over_grpc=False))
    add_keys_arguments(add_command("keys", "manage the users' access keys", over_grpc=False))
    add_command("verify", "compare the metadata with the drives' contents (read-only)")
    add_command("repair", "scan and repair all data now (by default this also runs hourly)")
    add_command("drives", "list all drives and their usage").add_argument(
        "--set",
        metavar="N=active|draining|gone",
        dest="states",
        action="append",
        default=[],
        help="set a drive's state first: draining moves its data off, gone declares it lost",
    )
    add_command("rebalance", "spread data evenly over the drives, for example after adding drives")


def run(action: str, **options: object) -> int:
    """Runs the selected `orrery objects` subcommand and returns the exit status."""
    if action == "mirror":
        from services.objects.operations.mirror.command import mirror

        return mirror(**options)  # type: ignore[arg-type]  # names and types are those of add_mirror
    if action in ("users", "keys"):
        from services.objects.operations.users_command import run_user_command

        return run_user_command(action, **options)  # type: ignore[arg-type]  # names and types are those of add_users
    return _run_admin_action(action, **options)  # type: ignore[arg-type]  # names and types are those of add_arguments


def _run_admin_action(action: str, json: bool, endpoints: str | None, data_dir: str, **options: object) -> int:
    import asyncio

    import grpc.aio

    from cluster.pb.orrery.objects.v1.objects_pb2_grpc import AdminStub
    from net.rpc.factories import create_channel
    from plugin.connection import create_authenticated_net, resolve_service
    from plugin.credentials import warn_if_user_token_is_ignored
    from plugin.errors import OperatorError
    from runtime.real import SystemRandomness
    from services.objects.operations import actions

    warn_if_user_token_is_ignored()
    work_on: Callable[..., Coroutine[None, None, int]] = getattr(actions, action)

    async def call_any_endpoint() -> int:
        net, addresses = resolve_service(ENDPOINTS, endpoints, data_dir, service="objects", option="--endpoints")
        reason = ""
        for address in addresses:
            channel = create_channel(address, net=create_authenticated_net(net, data_dir), random=SystemRandomness())
            try:
                return await work_on(AdminStub(channel), as_json=json, **options)
            except grpc.aio.AioRpcError as error:
                if error.code() is not grpc.StatusCode.UNAVAILABLE:
                    raise OperatorError(error.details() or error.code().name) from error
                reason = error.details() or ""
            finally:
                await channel.close()
        raise OperatorError(f"the object store at {', '.join(addresses)} does not respond: {reason}")

    return asyncio.run(call_any_endpoint())
