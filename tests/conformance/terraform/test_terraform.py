"""OpenTofu's AWS provider creates, changes and destroys the resources of each subfolder, and finds no drift.

A subfolder is a module with the boolean variable `changed`. All modules belong to one configuration, because the
provider takes seconds to start and waits up to a minute for a resource. `TERRAFORM_MODULES=s3,sqs` selects modules.
"""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator, Mapping
from pathlib import Path

import pytest

from tests.conformance.clusters import OrreryCluster, orrery_skip_reason
from tests.conformance.s3.conftest import env_variables

FOLDER = Path(__file__).parent
COMMAND_S_MAX = 400
SERVICES = "objects,broker,documents,scheduler,notifications"
SLOW_MODULES = {"sqs"}
"""The modules that run only on request. The provider polls for two minutes after it deletes a queue."""
PROVIDER = "plugins/*/hashicorp/aws/*/*/terraform-provider-aws*"
"""The provider's path in a conda environment."""

pytestmark = pytest.mark.rotating


class OpenTofu:
    """Runs OpenTofu on a configuration that consists of modules."""

    def __init__(self, folder: Path, modules: Mapping[str, Path], variables: Mapping[str, str]) -> None:
        program = shutil.which("tofu")
        provider = next(Path(program).parents[1].glob(PROVIDER), None) if program else None
        if program is None or provider is None:
            pytest.skip("tofu or its AWS provider not found: conda-forge has opentofu and terraform-provider-aws")
        self._program = program
        self._folder = folder
        for name, source in modules.items():
            shutil.copytree(source, folder / name)
        configuration = {
            "variable": {"changed": {"type": "bool"}},
            "module": {name: {"source": f"./{name}", "changed": "${var.changed}"} for name in modules},
        }
        (folder / "main.tf.json").write_text(json.dumps(configuration))
        # An override needs no registry, and avoids hashing the provider's 1.3 GB for every command.
        override = f'dev_overrides {{ "hashicorp/aws" = {json.dumps(str(provider.parent))} }}'
        (folder / "tofurc").write_text(f"provider_installation {{\n{override}\n}}\n")
        self._variables = {
            **{name: value for name, value in os.environ.items() if name.startswith("TF_LOG")},
            **variables,
            "HOME": str(folder),
            "TF_CLI_CONFIG_FILE": str(folder / "tofurc"),
            "CHECKPOINT_DISABLE": "1",
            "AWS_EC2_METADATA_DISABLED": "true",
            # S3 Control's host is ACCOUNT.localhost, which not every machine resolves (see docs/terraform.md). Go uses
            # no proxy for loopback addresses, and a request for any other host ends at the cluster.
            "HTTP_PROXY": variables["AWS_ENDPOINT_URL"],
            "HTTPS_PROXY": variables["AWS_ENDPOINT_URL"],
        }
        self._run("get")

    def run(self, command: str, option: str, *, changed: bool) -> str:
        """Runs `plan`, `apply` or `destroy`, and returns its output. Fails the test unless the exit code is 0."""
        return self._run(command, option, "-input=false", "-parallelism=100", f"-var=changed={json.dumps(changed)}")

    def _run(self, *arguments: str) -> str:
        done = subprocess.run(
            [self._program, *arguments, "-no-color"],
            cwd=self._folder,
            env=self._variables,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=COMMAND_S_MAX,
            check=False,
        )
        if done.returncode != 0:
            pytest.fail(f"tofu {' '.join(arguments)}\n{done.stderr or done.stdout}", pytrace=False)
        return done.stdout


@pytest.fixture
def cluster(data_dir: Path) -> Iterator[OrreryCluster]:
    if reason := orrery_skip_reason():
        pytest.skip(reason)
    cluster = OrreryCluster(data_dir, services=SERVICES, options=("--profile", "small"))
    yield cluster
    cluster.close()


@pytest.mark.timeout(900)
def test_modules_apply_without_drift(cluster: OrreryCluster, tmp_path: Path) -> None:
    cluster.command("broker", "queue", "create", "s3-uploads")
    selected = os.environ.get("TERRAFORM_MODULES")
    names = (
        selected.split(",") if selected else sorted({each.parent.name for each in FOLDER.glob("*/*.tf")} - SLOW_MODULES)
    )
    tofu = OpenTofu(tmp_path / "configuration", {name: FOLDER / name for name in names}, env_variables(cluster))
    for changed in (False, True):
        output = tofu.run("apply", "-auto-approve", changed=changed)
        assert [name for name in names if f"# module.{name}." not in output] == [], "modules without a change"
        tofu.run("plan", "-detailed-exitcode", changed=changed)
    tofu.run("destroy", "-auto-approve", changed=True)
