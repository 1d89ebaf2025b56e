"""The passwords and the encoding with which init files run."""

from pathlib import Path

import pytest

from services.postgres.operations.init_files import copy_init_files, find_passwords


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ("create user App with password 'a'; CREATE ROLE \"B b\"\n LOGIN PASSWORD 'b''c'", {"app": "a", "B b": "b'c"}),
        ("CREATE USER a; CREATE USER b PASSWORD 'x'; ALTER USER b ENCRYPTED PASSWORD 'y'", {"b": "y"}),
        ('psql -c "CREATE USER \\"$NAME\\" PASSWORD \'${SECRET}\'"', {"Shop": "s"}),
        ("-- ALTER USER a PASSWORD 'x';\n  # ALTER USER a PASSWORD 'x';\nALTER USER a PASSWORD NULL", {}),
        ("psql -c 'CREATE USER a'\npsql -c \"CREATE USER b PASSWORD 'x;y'\"", {"b": "x;y"}),
        ('psql -c "CREATE USER a"\npsql -c "CREATE USER b PASSWORD \'x\'"', {"b": "x"}),
        ("SELECT 1; -- ALTER USER a PASSWORD 'x';\n/*\nALTER USER a PASSWORD 'x'; */", {}),
        ("CREATE USER MAPPING FOR a SERVER s OPTIONS (user 'a', password 'x')", {}),
    ],
)
def test_passwords_are_found(script, expected):
    assert find_passwords(script, {"NAME": "Shop", "SECRET": "s"}) == expected


def test_the_variables_of_each_file(tmp_path):
    files = {
        "a.sql": "CREATE USER app PASSWORD '$PGUSER:\\'; SELECT 'é'".encode("latin-1"),
        "b.sql": "SELECT 'é'".encode("utf-16"),
        "c.sh": b"echo ${PGPASSWORD}",
    }
    for name, content in files.items():
        (tmp_path / name).write_bytes(content)
    variables = {"PGPORT": "1", "PGUSER": "owner", "PGPASSWORD": "own", "PGCLIENTENCODING": "SJIS"}
    entries = [str(tmp_path / name) for name in files]
    passwords = {"*": "default", "owner": "own"}
    steps = [each.environment for each in copy_init_files(entries, Path(), variables, passwords, tmp_path)]
    assert [each["PGCLIENTENCODING"] for each in steps] == ["", "UTF8", ""]
    assert [each.get("PGPASSWORD") for each in steps] == [None, None, "own"]
    file = Path(steps[0]["PGPASSFILE"])
    assert file.read_text().splitlines() == [r"*:*:*:app:$PGUSER\:\\", "*:*:*:owner:own", "*:*:*:*:default"]
    assert file.stat().st_mode & 0o777 == 0o600
