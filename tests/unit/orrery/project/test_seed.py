"""`orrery up` with a project file, on fake nodes."""

import json
import os
import signal
import socket
import tempfile
from functools import partial
from pathlib import Path

import pytest

from orrery.main import main
from orrery.project.init_scripts import InitScript, correct_scripts
from orrery.project.seed import apply_create
from orrery.supervision.supervisor import Supervisor
from plugin.local.liveness import process_start_time
from plugin.local.state import ClusterDirectory
from tests.unit.free_ports import free_port


@pytest.fixture
def shop(tmp_path, monkeypatch):
    (tmp_path / "shop/src").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "shop/src")
    monkeypatch.setenv("LOG", str(tmp_path / "shop/log"))
    monkeypatch.setattr("orrery.project.seed.AWS_PORT", free_port())  # This machine may have a server on 4566.
    return tmp_path / "shop"


def write(path, text):
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(text.encode())


def test_steps_run_once_and_only_failed_ones_are_retried(cluster, shop, capsys):
    write(shop / "init/a.sh", "test -e $LOG.fixed && echo a >> $LOG")
    write(shop / "init/b.sh", "echo b >> $LOG")
    steps = '[create]\ninit = ["init"]\ncommands = ["echo $X >> log"]\n'
    write(shop / "orrery.toml", f'profile = "small"\n{steps}[env]\nX = "x"\n[settings]\n"etcd.log.level" = "debug"')
    assert cluster.up() == 1
    assert "orrery.toml, line 3: `init/a.sh` exited with code 1" in capsys.readouterr().err
    pid = cluster.pid("kv-1")
    (shop / "log.fixed").touch()
    assert cluster.up() == cluster.up() == 0
    assert (shop / "log").read_text().split() == ["b", "a", "x"]
    assert cluster.pid("kv-1") == pid
    assert cluster.run("env") == 0
    assert "export X=x\n" in capsys.readouterr().out
    assert cluster.run("reset", "--yes") == 0
    assert not cluster.directory.root.exists()
    assert cluster.up() == 0
    assert (shop / "log").read_text().split() == ["b", "a", "x", "a", "b", "x"]


def test_another_project_does_not_reconfigure_a_cluster(cluster, shop, capsys):
    assert cluster.up("--profile", "small") == 0
    write(shop / "orrery.toml", 'dev = true\n[create]\ncommands = ["touch seeded"]')
    assert cluster.up() == 0
    assert "was created without it" in capsys.readouterr().err
    assert not cluster.directory.require_state().dev
    assert not (shop / "seeded").exists()


def test_init_scripts_follow_localstack(cluster, shop, monkeypatch):
    write(shop / "bin/aws", '#!/bin/sh\necho "aws $*" >> $LOG\n')
    (shop / "bin/aws").chmod(0o755)
    monkeypatch.setenv("PATH", f"{shop / 'bin'}:/usr/bin:/bin")
    folder = shop / "my init/ready.d"
    write(folder / "0/last.py", "import os; open(os.environ['LOG'], 'a').write('python\\n')")
    write(
        folder / "1.sh", '\ufeff#!/bin/sh -e\r\ncat "$(dirname "$0")/data" /etc/localstack/init/ready.d/data >>$LOG\r\n'
    )
    write(folder / "2.sh", "awslocal s3 ls\naws --endpoint-url=http://elsewhere.invalid --no-sign-request sqs")
    write(folder / "3.sh", "echo http://localstack:4566/x http://$LOCALSTACK_HOST $QUEUE >> $LOG")
    write(folder / "data", "data\n")
    write(shop / "my init/boot.d/install.sh", "echo boot >> $LOG")
    variables = 'AWS_ENDPOINT_URL = "http://elsewhere.invalid"\nQUEUE = "http://localstack:4566/q"'
    write(shop / "orrery.toml", f'profile = "small"\n[create]\ninit = ["my init"]\n[env]\n{variables}')
    assert cluster.up("--services", "s3") == 0
    url = f"http://127.0.0.1:{cluster.base + 150}"
    *copied, local, plain, urls, python = (shop / "log").read_text().splitlines()
    assert copied == ["data", "data"]
    assert local.endswith(f"s3 ls --endpoint-url {url}")
    assert plain.endswith(f"--endpoint-url=http://elsewhere.invalid sqs --endpoint-url {url}")
    assert (urls, python) == (f"{url}/x {url} {url}/q", "python")


def test_a_missing_aws_cli_is_named(cluster, shop, monkeypatch, capfd):
    monkeypatch.setenv("PATH", str(shop))
    write(shop / "a.sh", "awslocal s3 ls")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["a.sh"]')
    assert cluster.up("--services", "s3") == 1
    assert "the AWS CLI is not installed" in capfd.readouterr().err


def test_a_restored_cluster_is_not_seeded_and_can_choose_its_ports(cluster, shop, monkeypatch):
    monkeypatch.delenv("ORRERY_DATA_DIR", raising=False)
    cluster.directory = ClusterDirectory(str(shop / ".orrery"))
    cluster.directory.create()
    cluster.directory.save(Supervisor(cluster.directory).prepare_state(["kv"], "127.0.0.1", 1000, "small"))
    write(cluster.directory.data_path("kv-1") / "identity.json", "{}")
    write(shop / "orrery.toml", '[create]\ncommands = ["touch seeded"]')
    assert main(["up", "-d", "--port-base", str(cluster.base)]) == 0
    assert cluster.directory.require_state().port_base == cluster.base
    assert not (shop / "seeded").exists()
    assert not Path(".orrery").exists()


def test_the_files_ports_in_variables_follow_the_cluster(cluster, shop, capsys):
    variables = 'CACHE = "redis://localhost:6380/1"\nAWS = "http://127.0.0.1:4566"\nDB = "localhost:5432"'
    write(shop / "orrery.toml", f'profile = "small"\nports = {{ redis = 6380 }}\n[env]\n{variables}')
    assert cluster.up("--services", "redis,s3", "--ports", "auto") == 0
    capsys.readouterr()
    assert cluster.run("env", "--json") == 0
    found = json.loads(capsys.readouterr().out)
    assert (found["CACHE"], found["AWS"]) == (f"{found['REDIS_URL']}/1", found["AWS_ENDPOINT_URL"])
    assert found["DB"] == "localhost:5432"


def test_only_the_containers_paths_are_replaced_and_stay_one_word(cluster, shop, monkeypatch):
    (shop / "my tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(shop / "my tmp"))
    folder = "docker-entrypoint-initaws.d"
    write(shop / folder / "data", "data ")
    write(shop / folder / "a.sh", f'(cat /{folder}/data; echo ./{folder}/data "${{NONE}}/{folder}/data") > $LOG')
    write(shop / "orrery.toml", f'profile = "small"\n[create]\ninit = ["{folder}"]')
    assert cluster.up() == 0
    assert (shop / "log").read_text() == f"data ./{folder}/data /{folder}/data\n"


def test_the_old_health_check_is_replaced(cluster, shop):
    write(shop / "a.sh", "echo http://localstack:4566/health http://localstack:4566/health/key > $LOG")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["a.sh"]')
    assert cluster.up("--services", "s3") == 0
    url = f"http://127.0.0.1:{cluster.base + 150}"
    assert (shop / "log").read_text().split() == [f"{url}/_localstack/health", f"{url}/health/key"]


def test_a_long_step_is_reported(cluster, shop, monkeypatch, capfd):
    monkeypatch.setattr("orrery.project.seed.PROGRESS_S", 0.0)
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ncommands = ["until test -e go; do sleep 0.01; done"]')
    monkeypatch.setattr("orrery.cli.up.apply_create", partial(apply_create, on_wait=(shop / "go").touch))
    assert cluster.up() == 0
    assert "Still running until test" in capfd.readouterr().err


def test_a_cluster_with_users_keeps_overriding_dev(cluster, shop):
    cluster.directory.create()
    state = Supervisor(cluster.directory).prepare_state(["kv"], "127.0.0.1", cluster.base, "small", users=True)
    cluster.directory.save(state)
    write(shop / "orrery.toml", "dev = true")
    assert cluster.up() == 0
    assert not cluster.directory.require_state().dev


def test_init_scripts_do_not_change_the_users_files(cluster, shop, monkeypatch):
    monkeypatch.setenv("HOME", str(shop / "home"))
    files = [shop / "home/.aws/credentials", shop / "cors.json"]
    for file in files:
        write(file, "mine")
    write(shop / "bin/aws", '#!/bin/sh\necho "$HOME" $(cat "$AWS_SHARED_CREDENTIALS_FILE" cors.json) >> $LOG\n')
    (shop / "bin/aws").chmod(0o755)
    monkeypatch.setenv("PATH", f"{shop / 'bin'}:/usr/bin:/bin")
    write(
        shop / "a.sh",
        "echo key > ~/.aws/credentials; echo rules > cors.json; aws; rm cors.json; echo /root/.aws >> $LOG",
    )
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["a.sh"]')
    assert cluster.up("--services", "s3") == 0
    assert [file.read_text() for file in files] == ["mine", "mine"]
    seen_by_cli, root_path = (shop / "log").read_text().splitlines()
    assert seen_by_cli == f"{shop / 'home'} key rules"
    assert root_path.endswith("/home/.aws")


def test_redis_urls_with_the_default_port_follow_the_cluster(cluster, shop, capsys):
    variables = 'A = "redis://localhost/2"\nB = "redis://[::1]:6379/2"\nC = "redis://localhost.example/2"'
    write(shop / "orrery.toml", f'profile = "small"\nports = "standard"\n[env]\n{variables}')
    assert cluster.up("--services", "redis", "--ports", "auto") == 0
    capsys.readouterr()
    assert cluster.run("env", "--json") == 0
    found = json.loads(capsys.readouterr().out)
    assert found["A"] == found["B"] == f"{found['REDIS_URL']}/2"
    assert found["C"] == "redis://localhost.example/2"


def test_users_override_the_files_dev_on_an_existing_cluster(cluster, shop):
    write(shop / "orrery.toml", 'profile = "small"\ndev = true')
    assert cluster.up() == cluster.run("down") == cluster.up("--users") == 0
    assert not cluster.directory.require_state().dev


def test_a_single_script_sees_only_the_listed_files(cluster, shop):
    write(shop / "cors.json", "mine")
    write(shop / "data/orders.csv", "rows")
    write(shop / "a.sh", "cd /etc/localstack/init/ready.d; ls > $LOG; cat orders.csv >> $LOG; rm -f *")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["a.sh", "data/orders.csv"]')
    assert cluster.up() == 0
    assert (shop / "log").read_text().split() == ["a.sh", "orders.csv", "rows"]
    assert all((shop / name).exists() for name in ("cors.json", "a.sh", "data/orders.csv"))


def test_variables_have_one_region_and_a_limited_size(cluster, shop, capsys):
    write(shop / "orrery.toml", text := 'profile = "small"\n[env]\nAWS_DEFAULT_REGION = "eu-west-1"\nA0 = "x"\n')
    assert cluster.up("--services", "s3") == cluster.run("env") == 0
    assert "export AWS_REGION=eu-west-1\n" in capsys.readouterr().out
    write(shop / "orrery.toml", text + "".join(f'A{n + 1} = "${{A{n}}}${{A{n}}}"\n' for n in range(40)))
    assert cluster.run("env") == 2
    assert "line 19: A15: a value cannot be longer" in capsys.readouterr().err


def test_localstacks_port_is_replaced_after_any_host(cluster, shop):
    write(shop / "a.sh", "echo $(echo localhost):4566/a ${LOCALSTACK_HOSTNAME}:4566 localhost:45660 > $LOG")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["a.sh"]')
    assert cluster.up("--services", "s3") == 0
    port = cluster.base + 150
    assert (shop / "log").read_text().split() == [f"localhost:{port}/a", f"127.0.0.1:{port}", "localhost:45660"]


def test_a_json_number_is_not_taken_for_localstacks_port(cluster, shop):
    write(shop / "a.sh", """echo '{"a":4566,"b":4566.5,"c":4566}' "$LOCALSTACK_HOSTNAME":4566 > $LOG""")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["a.sh"]')
    assert cluster.up("--services", "s3") == 0
    assert (shop / "log").read_text().split() == ['{"a":4566,"b":4566.5,"c":4566}', f"127.0.0.1:{cluster.base + 150}"]


def test_a_start_fails_if_the_nodes_did_not_get_a_standard_port(cluster, monkeypatch, capsys):
    """The fake nodes become ready without binding it, like real ones whose port was taken after the check."""
    monkeypatch.setattr("orrery.addresses.standard_ports.BIND_S_MAX", 0.0)
    assert cluster.up("--profile", "small", "--ports", f"etcd={(port := free_port())}") == 1
    assert f"took the etcd port {port}" in capsys.readouterr().err
    assert not Supervisor(cluster.directory).running_nodes(cluster.directory.require_state())


def test_a_folder_without_scripts_is_data_for_the_others(cluster, shop, monkeypatch, capsys):
    write(shop / "test/data/orders.csv", "rows")
    write(shop / "init/a.sh", "cat /etc/localstack/init/ready.d/data/orders.csv > $LOG")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["init", "test/data"]')
    with monkeypatch.context() as patch:
        patch.setattr("orrery.project.init_scripts.FILES_MAX", 0)
        assert cluster.up() == 1
        assert "has more than 0 files" in capsys.readouterr().err
    assert cluster.up() == 0
    assert (shop / "log").read_text() == "rows"


def test_the_cli_follows_a_scripts_home_region_and_other_emulator(cluster, shop, monkeypatch):
    write(shop / "bin/aws", '#!/bin/sh\necho "${AWS_REGION:-${AWS_DEFAULT_REGION:-configured}} $*" >> $LOG\n')
    (shop / "bin/aws").chmod(0o755)
    monkeypatch.setenv("PATH", f"{shop / 'bin'}:/usr/bin:/bin")
    script = """echo $HOME > $LOG
        awslocal --output sns sqs file://~/a
        AWS_DEFAULT_REGION=eu-west-1 awslocal --no-paginate sns
        printf '[default]\\nregion = eu-west-2\\n' > ~/.aws/config; awslocal s3"""
    write(shop / "a.sh", script)
    variable = 'AWS_ENDPOINT_URL_SNS = "http://sns.invalid"'
    write(shop / "orrery.toml", f'profile = "small"\n[create]\ninit = ["a.sh"]\n[env]\n{variable}')
    assert cluster.up("--services", "s3") == 0
    home, *calls = (shop / "log").read_text().splitlines()
    own = f"http://127.0.0.1:{cluster.base + 150}"
    assert f" file://{home}/a " in calls[0]
    regions_and_endpoints = [(call.split()[0], call.split()[-1]) for call in calls]
    assert regions_and_endpoints == [("us-east-1", own), ("eu-west-1", "http://sns.invalid"), ("configured", own)]


def test_users_get_a_warning_about_the_files_keys(cluster, shop, capsys):
    write(shop / "orrery.toml", 'profile = "small"\ndev = true\n[settings]\n"cache.password" = "secret"')
    assert cluster.up("--services", "redis", "--users") == 0
    assert "warning: cache.password in" in capsys.readouterr().err


def test_a_script_in_a_kubernetes_volume_runs_once(cluster, shop):
    write(shop / "init/..2026_01_01/a.sh", "echo a >> $LOG")
    write(shop / "init/..2026_01_01/sub/b.sh", "echo b >> $LOG")
    (shop / "init/sub").symlink_to("..data/sub")
    (shop / "init/cycle").symlink_to(".")
    (shop / "init/..data").symlink_to("..2026_01_01")
    (shop / "init/a.sh").symlink_to("..data/a.sh")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["init"]')
    assert cluster.up() == 0
    assert (shop / "log").read_text() == "a\nb\n"


def test_an_interrupted_step_leaves_no_children(cluster, shop, monkeypatch):
    def interrupt():
        if (shop / "pid").exists():
            raise KeyboardInterrupt

    write(shop / "child.sh", "echo $$ > new; mv new pid; exec sleep 600")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ncommands = ["BOTO_CONFIG= sh child.sh & wait"]')
    monkeypatch.setattr("orrery.cli.up.apply_create", partial(apply_create, on_wait=interrupt))
    assert cluster.up() == 130
    assert process_start_time(int((shop / "pid").read_text())) is None


def test_a_step_fails_even_if_the_caller_ignores_sigchld(cluster, shop):
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ncommands = ["exit 3"]')
    before = signal.signal(signal.SIGCHLD, signal.SIG_IGN)
    try:
        assert cluster.up() == 1
    finally:
        signal.signal(signal.SIGCHLD, before)


def test_linked_directories_neither_run_nor_hide_their_targets(cluster, shop, capsys):
    write(shop / "src/deploy.sh", "echo deployed >> $LOG")
    write(shop / "init/v2/data", "data")
    write(shop / "init/a.sh", 'cat "$(dirname "$0")/v2/data" >> $LOG')
    (shop / "init/application").symlink_to("../src")
    (shop / "init/current").symlink_to("v2")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["init"]')
    assert cluster.up() == 0
    assert (shop / "log").read_text().strip() == "data"
    assert capsys.readouterr().err.count("is a link to a directory") == 2


def test_two_data_files_with_one_name_are_rejected(cluster, shop, capsys):
    for name in ("a.sh", "a/data.txt", "b/data.txt"):
        write(shop / name, "")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["a.sh", "a/data.txt", "b/data.txt"]')
    assert cluster.up() == 1
    assert "two data files have the name data.txt" in capsys.readouterr().err


def test_files_that_a_script_sources_are_corrected_first(cluster, shop):
    write(shop / "init/a.sh", 'cd "$(dirname "$0")"; . lib/b.sh; . ./c.env; echo $B $C > $LOG')
    write(shop / "init/lib/b.sh", "B=http://localhost:4566\r\n")
    write(shop / "init/c.env", "C=http://localhost:4566\r\n")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["init"]')
    assert cluster.up("--services", "s3") == 0
    assert (shop / "log").read_bytes().decode() == "{0} {0}\n".format(f"http://127.0.0.1:{cluster.base + 150}")


@pytest.mark.parametrize(
    ("script", "name", "is_corrected"),
    [
        ('source "$(cd "$(dirname "$0")" && pwd)/settings"', "settings", True),
        (". `dirname $0`/settings", "settings", True),
        ("if . ./a.env; then :; fi", "a.env", True),
        ('for file in *.env; do . "$file"; done', "a.env", True),
        ("export $(grep -v '^#' .env | xargs)", ".env", True),
        ('. "${FILE:-$DIR/a.env}"', "a.env", True),
        ("bash b.bash", "b.bash", True),
        ('. "$HOME/.profile"; cp a.env b', "a.env", False),
        ('export FILE="$PWD/a.env"', "a.env", False),
        ('source = "function.zip"', "function.zip", False),
        ("jq '.[] | . + {}' data.json", "data.json", False),
    ],
)
def test_sourced_files_are_distinguished_from_data(tmp_path, script, name, is_corrected):
    write(path := tmp_path / "a.sh", script)
    write(tmp_path / name, "A=1\r\n")
    correct_scripts([InitScript(path, tmp_path, path, ())], {})
    assert (tmp_path / name).read_bytes() == (b"A=1\n" if is_corrected else b"A=1\r\n")


def test_data_files_are_not_corrected(cluster, shop):
    data = "A=http://localstack:4566\r\nB=/root/.ssh/id\r\n"
    write(shop / "init/a.sh", 'cd "$(dirname "$0")"; echo . app.env; cat app.env > $LOG')
    write(shop / "init/app.env", data)
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["init"]')
    assert cluster.up("--services", "s3") == 0
    assert (shop / "log").read_bytes().decode() == data


@pytest.mark.parametrize("ports", ["", "auto", "etcd=1"])
@pytest.mark.parametrize("is_retry", [False, True])
def test_seed_steps_do_not_reach_another_server(cluster, shop, monkeypatch, capsys, ports, is_retry):
    port = free_port()
    steps = 'commands = ["test -e ready && touch seeded"]'
    write(shop / "orrery.toml", f'services = ["etcd"]\nports = {{ etcd = {port} }}\n[create]\n{steps}')
    if is_retry:
        assert cluster.up("--ports", "auto") == 1
        monkeypatch.setattr(Supervisor, "is_running_or_has_data", lambda *_: True)  # Fake nodes write no data.
        assert cluster.run("down") == 0
    (shop / "ready").touch()
    with socket.create_server(("127.0.0.1", port)):
        assert cluster.up(*(["--ports", ports] if ports else [])) == 1
        assert "would reach that server" in capsys.readouterr().err
        assert not (shop / "seeded").exists()
        assert cluster.up("--ports", "etcd=off") == 0
        assert (shop / "seeded").exists()
        assert cluster.up("--ports", "etcd=off") == 0


def test_the_ports_option_keeps_the_files_other_ports(cluster, shop):
    write(shop / "orrery.toml", 'services = ["etcd"]\nports = { aws = 4567 }')
    assert cluster.up("--ports", "etcd=off") == 0
    assert cluster.directory.require_state().ports == {"aws": [4567], "etcd": []}


@pytest.mark.parametrize(
    ("script", "data", "variable", "place"),
    [
        ("PORT=4566", "", "", "the file a.sh"),
        ("", '{"endpoint": "http://localhost:4566"}', "", "the file data.json"),
        ("", '{"port": 4566}', "", "the file data.json"),
        ("", '{"id":4566, "key": "0a1b2c3d-0a1b-4566-8a1b-0a1b2c3d4e5f"}', "", ""),
        ("", "4565,support\n4566,sales", "", ""),
        ("", "", "4566", "the variable PORT"),
        ("echo http://localhost:4566 45660", "", "http://localhost:4566", ""),
    ],
)
def test_init_scripts_do_not_reach_another_server(cluster, shop, monkeypatch, capsys, script, data, variable, place):
    write(shop / "init/a.sh", f"touch $LOG; {script}")
    write(shop / "init/data.json", data)
    write(shop / "orrery.toml", f'profile = "small"\n[create]\ninit = ["init"]\n[env]\nPORT = "{variable}"')
    with socket.create_server(("127.0.0.1", 0)) as other:
        monkeypatch.setattr("orrery.project.seed.AWS_PORT", other.getsockname()[1])
        assert cluster.up("--services", "s3") == bool(place)
    assert (shop / "log").exists() != bool(place)
    assert not place or f"{place} has that number" in capsys.readouterr().err
    assert cluster.up() == 0
    assert (shop / "log").exists()


def test_an_omitted_variable_is_not_inherited(cluster, shop, monkeypatch, capsys):
    for name in ("BROKER", "REDIS_URL"):
        monkeypatch.setenv(name, "redis://other")
    variables = '[env]\nBROKER = "${REDIS_URL}/1"\nRESULTS = "${BROKER:-none}"'
    write(
        shop / "orrery.toml", f'services = ["redis"]\n[create]\ncommands = ["echo $BROKER $RESULTS > log"]\n{variables}'
    )
    assert cluster.up("--services", "etcd") == 0
    assert (shop / "log").read_text() == "none\n"
    assert cluster.run("env") == 0
    assert "unset BROKER\nunset REDIS_URL\n" in "".join(sorted(capsys.readouterr().out.splitlines(keepends=True)))


@pytest.mark.parametrize("line", ["unset $V", "export $V='~/.aws/credentials'", "export $V='$HOME/.aws/credentials'"])
def test_the_cli_never_gets_the_users_credentials_file(cluster, shop, monkeypatch, line):
    write(shop / "bin/aws", '#!/bin/sh\necho "$AWS_SHARED_CREDENTIALS_FILE" >> $LOG\n')
    (shop / "bin/aws").chmod(0o755)
    monkeypatch.setenv("PATH", f"{shop / 'bin'}:/usr/bin:/bin")
    write(shop / "a.sh", f"V=AWS_SHARED_CREDENTIALS_FILE; echo $HOME > $LOG; {line}; aws configure")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["a.sh"]')
    assert cluster.up("--services", "s3") == 0
    home, file = (shop / "log").read_text().splitlines()
    assert file == f"{home}/.aws/credentials"


def test_a_later_entry_is_not_read_from_the_shell(cluster, shop, monkeypatch, capsys):
    for name in ("BROKER", "LEVEL"):
        monkeypatch.setenv(name, "shell:1")
    text = '[create]\ncommands = ["echo $RESULTS $LEVEL > log"]\n[env]\nLEVEL = "${LEVEL:-info}"\n'
    write(shop / "orrery.toml", text + 'RESULTS = "${BROKER}"\nBROKER = "${ETCDCTL_ENDPOINTS}"')
    assert cluster.up("--services", "etcd") != 0
    assert "RESULTS needs BROKER, which is not set; move BROKER before it" in capsys.readouterr().err
    write(shop / "orrery.toml", text + 'RESULTS = "${BROKER:-none}"\nBROKER = "${ETCDCTL_ENDPOINTS}"')
    assert cluster.up("--services", "etcd") == 0
    assert (shop / "log").read_text() == "none shell:1\n"


def test_a_script_cannot_return_to_the_users_directory_and_a_damaged_one_is_reported(
    cluster, shop, monkeypatch, capsys
):
    monkeypatch.setenv("OLDPWD", str(shop))
    write(shop / "a.sh", "#!/bin/sh \0\n")
    write(shop / "b.sh", "cd missing; cd -; touch file $LOG")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["a.sh", "b.sh"]')
    assert cluster.up() == 1
    assert "cannot run a.sh: its shebang line contains a null character" in capsys.readouterr().err
    assert (shop / "log").exists()
    assert not (shop / "file").exists()


def test_a_python_script_hides_no_standard_module(cluster, shop):
    write(shop / "init/a.py", "import os, queue, sibling; queue.Queue; open(os.environ['LOG'], 'w').write(__name__)")
    write(shop / "init/queue.py", "")
    write(shop / "init/sibling.py", "")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["init"]')
    assert cluster.up() == 0
    assert (shop / "log").read_text() == "__main__"


def test_an_entry_that_refers_to_itself_is_applied_once(cluster, shop, monkeypatch, capsys):
    def apply():
        assert cluster.run("env", "--json") == 0
        for name, value in (variables := json.loads(capsys.readouterr().out)).items():
            monkeypatch.setenv(name, value)
        return variables["DB"]

    write(shop / "orrery.toml", 'profile = "small"\n[env]\nDB = "${DB:-shop}_test"')
    assert cluster.up() == 0
    capsys.readouterr()
    assert [apply(), apply()] == ["shop_test"] * 2
    monkeypatch.setenv("DB", "other")
    assert [apply(), apply()] == ["other_test"] * 2


def test_only_the_top_level_shell_scripts_of_the_legacy_folder_run(cluster, shop, monkeypatch):
    folder = shop / "old"
    monkeypatch.setattr("orrery.project.init_scripts.LEGACY_FOLDER", str(folder))
    write(folder / "a.sh", 'cat "$(dirname "$0")/tools/b.sh" > $LOG')
    for name in ("tools/b.sh", "c.py"):
        write(folder / name, "exit(1)")
    write(shop / "orrery.toml", f'profile = "small"\n[create]\ninit = ["{folder.name}"]')
    assert cluster.up() == 0
    assert (shop / "log").read_text() == "exit(1)"


def test_only_init_scripts_need_a_temporary_directory_from_which_programs_run(cluster, shop, monkeypatch, capsys):
    (shop / "a:b").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(shop / "a:b"))
    write(shop / "init/a.sh", "touch $LOG")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["init"]')
    assert cluster.up("--services", "s3") == 1
    assert "`aws` would not be directed to the cluster; set TMPDIR" in capsys.readouterr().err
    assert not (shop / "log").exists()
    (shop / "init/a.sh").unlink()
    assert cluster.up() == 0


def test_an_init_folder_that_cannot_be_listed_is_an_error(cluster, shop, monkeypatch, capsys):
    def scandir(path, real=os.scandir):
        if str(path).endswith("private"):  # Root can list any folder.
            raise PermissionError(13, "Permission denied", path)
        return real(path)

    monkeypatch.setattr(os, "scandir", scandir)
    write(shop / "init/private/a.sh", "true")
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ninit = ["init"]')
    assert cluster.up() != 0
    assert f"line 3: init: cannot read {shop}/init/private: Permission denied" in capsys.readouterr().err


def test_a_failed_cleanup_does_not_fail_the_start(cluster, shop, monkeypatch):
    def cleanup(self, real=tempfile.TemporaryDirectory.cleanup):
        real(self)
        raise PermissionError(1, "Operation not permitted")  # As for a directory that another user owns.

    monkeypatch.setattr(tempfile.TemporaryDirectory, "cleanup", cleanup)
    write(shop / "orrery.toml", 'profile = "small"\n[create]\ncommands = ["touch seeded"]')
    assert cluster.up() == 0
    assert (shop / "seeded").exists()
