"""Each line of `.ci/omitted.txt` names tests that exist. pytest ignores a line that matches none."""

from pathlib import Path

ROOT = Path(__file__).parents[2]


def test_every_omitted_test_exists():
    lines = (ROOT / ".ci/omitted.txt").read_text().splitlines()
    for line in [each for each in lines if each and not each.startswith("#")]:
        path, _, test = line.partition("::")
        assert path.startswith("tests/"), line
        assert not test or f"def {test.partition('[')[0]}(" in (ROOT / path).read_text(), line
        assert (ROOT / path).is_file(), line
