"""Backs up dictionaries of files through the same steps as `orrery backup`, and reads them back."""

import time
from contextlib import closing

from orrery.backup.manifest import BackedUpCluster
from orrery.backup.transaction import begin_backup
from orrery.backup.verify import verify
from plugin.backup.files import GroupRecord


async def iterate_chunks(*parts):
    for part in parts:
        yield part


async def back_up(
    repository, files, *, identity="a", token="token", keep=None, position=(1, 1), now_s=time.time, verifies=True
):
    """Returns the manifest and the writer. Files with `blob` in their names are reused by name, like real blobs."""
    services = sorted({name.partition("/")[0] for name in files})
    cluster = BackedUpCluster(token, "standard", False, services, {}, identity)
    async with begin_backup(repository, cluster, now_s=now_s, verifies=verifies) as transaction:
        for service in services:
            for name, data in files.items():
                if name.startswith(f"{service}/") and not (
                    "blob" in name and await transaction.writer.try_reuse_file(name)
                ):
                    await transaction.writer.add_file(name, iterate_chunks(data))
            await transaction.finish_service(service, ["node"], {1: GroupRecord(f"{service}/state", *position, (0, 1))})
        return await transaction.commit({}, keep), transaction.writer


async def read_back(repository, name, files):
    """Returns the content that a backup has for the names in `files`."""
    with closing(repository.open_reader(await repository.load_manifest(name))) as reader:
        return {file: b"".join([piece async for piece in reader.read(file)]) for file in files}


async def verify_errors(repository):
    """Returns the errors that `verify` reports for each damaged backup."""
    return {verdict.name: verdict.errors async for verdict in verify(repository) if verdict.errors}
