"""The types that several threads decode are complete after the import of their modules.

msgspec publishes a Struct's type information before it has converted the fields. A nested type, a Literal or a
constraint runs Python code at that point, and another thread that decodes the Struct then crashes the process.
"""

import subprocess
import sys
from pathlib import Path

import pytest

SHARED_TYPES = (
    "orrery.monitoring.status:ProcessInfo",
    "cluster.pipeline.faults.distribution:Coverage",
    "cluster.pipeline.faults.distribution:NewRule",
    "cluster.pipeline.faults.distribution:NodeOperationFaults",
    "examples.cart.cart:Change",
    "examples.orders.saga:Order",
    "orrery.explore.pytest_process:Failure",
    "orrery.explore.pytest_process:Origin",
    "orrery.explore.pytest_process:_Trace",
    "orrery.explore.runners.node:Event",
    "orrery_client.resilience:BreakerOptions",
    "services.search.engine.real.checksums:Metadata",
    "services.search.engine.real.files:State",
)
# The profile function stands in for a second thread. It decodes each field when the conversion runs Python code,
# except in the first call, which precedes the publication.
PROGRAM = """
import contextlib, pkgutil, sys
import msgspec

def decode_fields(frame, event, argument):
    if event != "call" or frame.f_back.f_code.co_name != "<module>":
        return
    calls.append(frame)
    if len(calls) == 1:
        return
    for position, field in enumerate(kind.__struct_encode_fields__):
        is_array = kind.__struct_config__.array_like
        document = [0] * (position + 1) if is_array else {field: 0}
        with contextlib.suppress(msgspec.ValidationError):
            msgspec.convert(document, kind, strict=False)

for name in sys.argv[1:]:
    print(name, flush=True)
    kind = pkgutil.resolve_name(name)
    calls = []
    sys.setprofile(decode_fields)
    msgspec.json.Decoder(kind)
    sys.setprofile(None)
"""


@pytest.mark.slow
def test_first_decode_can_be_interrupted_by_another() -> None:
    command = [sys.executable, "-c", PROGRAM, *SHARED_TYPES]
    done = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
