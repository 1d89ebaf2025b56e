"""Today's command line and makefiles accept the commands in the old release's manual."""

import pytest

from orrery.main import command_parser
from tests.documented_commands import check_commands, check_inline_commands, manual_pages, missing_make_targets
from tests.upgrade.release import Release

pytestmark = pytest.mark.timeout(600)  # The first test may have to build the release.


def test_documented_commands_parse(release: Release, capsys: pytest.CaptureFixture[str]) -> None:
    parser = command_parser()
    for page in manual_pages(release.root):
        check_commands(page, parser)
        check_inline_commands(page, parser)
        capsys.readouterr()  # `make upgrade` would print the help texts.


def test_documented_make_targets_exist(release: Release) -> None:
    assert missing_make_targets(manual_pages(release.root)) == set()
