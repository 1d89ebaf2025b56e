"""Checks the makefiles in a checkout whose path contains a space. It only prints their commands."""

import re
import shlex
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_recipes_delete_only_generated_files_and_do_not_expand_the_path(tmp_path):
    checkout = tmp_path / "my projects" / "orrery"
    checkout.mkdir(parents=True)
    for entry in ROOT.iterdir():
        if entry.name not in ("build", "Makefile") and not entry.name.startswith("."):
            (checkout / entry.name).symlink_to(entry)
    # Make runs a line that contains $(MAKE) even in a dry run.
    (checkout / "Makefile").write_text((ROOT / "Makefile").read_text().replace("$(MAKE)", "make"))
    makefiles = (ROOT / "Makefile").read_text() + (ROOT / "examples/analytics/analytics.mk").read_text()
    targets = re.findall(r"^([a-z0-9-]+):.*## ", makefiles, re.MULTILINE)
    command = [shutil.which("make"), "--dry-run", "NAME=events", *targets, "build/examples/events/.stamp"]
    printed = subprocess.check_output(command, cwd=checkout, env={"PATH": "/usr/bin:/bin"}, text=True)

    assert str(tmp_path) not in printed
    deleted = {path for line in re.findall(r"rm -rf ([^;&\n]+)", printed) for path in shlex.split(line)}
    assert "build/analytics/spark" in deleted
    generated = re.compile(r"build(/[\w-]+)*|cluster/pb|\.venv|\.hypothesis|\.\w+_cache")
    assert [path for path in deleted if not generated.fullmatch(path)] == []
