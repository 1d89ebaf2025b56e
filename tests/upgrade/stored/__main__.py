"""Makes the archive and the expected values of releases: `python -m tests.upgrade.stored 0.6`.

Each release is built from this repository's history. It writes the data, and its own responses are the expected values.
The keys in an archive are generated for it, and protect nothing else.
"""

import json
import shutil
import sys
import tempfile
from pathlib import Path

from tests.upgrade.release import ROOT, is_at_least, make_release
from tests.upgrade.stored.archive import FIRST_WITH_BACKUPS, FOLDER, PORT_BASE, pack, running
from tests.upgrade.stored.clients import Clients
from tests.upgrade.stored.contents import FIFTY_YEARS_S, parts_of, write_rejected_input

SETTINGS = {
    "0.2": ("objects.shards=2", "broker.offsets_retention_hours=100000"),
    "0.4": (
        "telemetry.scrape.enabled=false",
        "telemetry.rules.default_rules=false",
        "telemetry.tsdb.seal_interval_s=1",
        f"telemetry.tsdb.retention_s={FIFTY_YEARS_S}",
        f"telemetry.traces.retention_s={FIFTY_YEARS_S}",
        f"documents.stream_retention_s={FIFTY_YEARS_S}",
    ),
}
"""The settings that keep the archive small and its data from expiring, by the first release that has them."""


def up_options(release: str) -> list[str]:
    options = ["--profile", "small", "--port-base", str(PORT_BASE)]
    if "users" in parts_of(release):
        options += ["--services", "all", "--users"]
    for since, settings in SETTINGS.items():
        if is_at_least(release, since):
            options += [f"--set={setting}" for setting in settings]
    return options


def record(release: str, folder: Path) -> None:
    program = make_release(release).orrery
    cluster = folder / "cluster"
    parts = parts_of(release)
    with running(cluster, program, *up_options(release)):
        clients = Clients(release, cluster, program)
        for part in parts.values():
            part.write(clients)
        if release == "0.4":
            write_rejected_input(clients)
        expected = {name: part.read(clients) for name, part in parts.items()}
        if is_at_least(release, FIRST_WITH_BACKUPS):
            clients.command("backup", str(folder / "backup"))
    shutil.rmtree(cluster / "logs")
    pack(release, folder)
    for path in filter(Path.is_file, folder.rglob("*")):
        content = path.read_bytes()
        assert not any(bytes(local) in content for local in (folder, ROOT)), f"{path} has a path of this machine"
    lines = [f"{json.dumps(name)}: {json.dumps(value)}" for name, value in expected.items()]
    (FOLDER / f"{release}.json").write_text("{\n" + ",\n".join(lines) + "\n}\n")


if __name__ == "__main__":
    for name in sys.argv[1:]:
        with tempfile.TemporaryDirectory() as temporary:
            record(name, Path(temporary))
