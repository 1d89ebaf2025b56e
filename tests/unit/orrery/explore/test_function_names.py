"""The names of functions on versions of Python whose code objects have no qualified name."""

import pytest

from orrery.explore.pytest_plugin.function_names import name_from_source, name_function


class Worker:
    def claim(self):
        def attempt():
            pass

        return attempt

    @staticmethod
    async def poll():
        pass


def run():
    pass


@pytest.mark.parametrize(
    ("function", "name"),
    [
        (run, "run"),
        (Worker.claim, "Worker.claim"),
        (Worker.poll, "Worker.poll"),
        (Worker().claim(), "Worker.claim.attempt"),
    ],
)
def test_the_source_gives_the_qualified_name(function, name):
    assert name_function(function.__code__) == name
    assert name_from_source(function.__code__) == name


def test_a_function_without_source_has_its_plain_name():
    code = Worker.claim.__code__.replace(co_filename="<generated>")
    assert name_from_source(code) == "claim"
