"""The `aws` wrapper passes arbitrary text unchanged, in each shell that can be /bin/sh."""

import shutil
import subprocess

import pytest

from orrery.project.aws_cli import write_wrappers

TEXT = "a b\n'\"$(exit 1)`x` * \\ {region} ~ ;;"


@pytest.mark.parametrize("shell", ["dash", "bash"])
@pytest.mark.parametrize(
    ("api", "variable"),
    [("events", "EVENTBRIDGE"), ("secretsmanager", "SECRETS_MANAGER"), ("cognito-identity", "COGNITO_IDENTITY")],
)
def test_arguments_and_the_endpoint_of_another_emulator(tmp_path, shell, api, variable):
    if (program := shutil.which(shell)) is None:
        pytest.skip(f"{shell} is not installed")
    (tmp_path / "aws").write_text("#!/bin/sh\nprintf '%s\\0' \"$@\"\n")
    (tmp_path / "aws").chmod(0o755)
    environment = {"PATH": str(tmp_path), "HOME": f"/{TEXT}", "AWS_DEFAULT_REGION": TEXT}
    environment |= {f"AWS_ENDPOINT_URL_{variable}": TEXT, "AWS_ENDPOINT_URL__": "ignored"}
    write_wrappers(tmp_path / "bin", "own", environment, overrides=True)
    words = ["--query", TEXT, api, "", "!", "-n", TEXT]
    command = [program, tmp_path / "bin/aws", *words, f"file://~/{TEXT}"]
    result = subprocess.run(command, env=environment, capture_output=True, text=True, check=True)
    assert result.stdout.split("\0") == [*words, f"file:///{TEXT}/{TEXT}", "--endpoint-url", TEXT, ""]
    assert not result.stderr


URL = "http://localhost:4566/queue/jobs.fifo"
ARN = "arn:aws:sqs:eu-west-2:000000000000:jobs.fifo"


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (f"--protocol sqs --notification-endpoint {URL}", ARN),
        (f"--notification-endpoint={URL} --protocol=sqs", ARN),
        (f"--protocol http --notification-endpoint {URL}", URL),
    ],
)
def test_an_init_script_can_subscribe_a_queue_by_its_url(tmp_path, options, expected):
    (tmp_path / "aws").write_text('#!/bin/sh\necho "$@"\n')
    (tmp_path / "aws").chmod(0o755)
    environment = {"PATH": str(tmp_path), "AWS_ENDPOINT_URL_SNS": "node", "ORRERY_MAIL_URL": "node"}
    write_wrappers(tmp_path / "bin", "own", environment, overrides=True)
    words = f"sns subscribe --topic-arn arn:aws:sns:eu-west-2:000000000000:a.fifo {options}"
    output = subprocess.check_output([tmp_path / "bin/awslocal", *words.split()], env=environment, text=True)
    assert output == f"{words.replace(URL, expected)} --endpoint-url own\n"
