"""A program that renders Handlebars templates within limits on its CPU time and memory.

The library runs no code from a template, but nested loops and partials can take any amount of both. Each input line is
the JSON array `[PARTS, DATA]`. Each output line is the array of the rendered parts, or an error message.
"""

import json
import resource
import sys
from contextlib import suppress

from dotpromptz_handlebars import Handlebars


def main(cpu_s_max: int, memory_bytes_max: int, characters_max: int) -> None:
    """Serves the standard input until it ends."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    resource.setrlimit(resource.RLIMIT_CPU, (cpu_s_max, cpu_s_max))
    with suppress(ValueError, OSError):  # macOS does not support this limit.
        resource.setrlimit(resource.RLIMIT_AS, (memory_bytes_max, memory_bytes_max))
    handlebars = Handlebars(escape_html=False, strict=True)
    handlebars.register_helper("log", lambda *_: "")  # The built-in helper writes to the standard output.
    for line in sys.stdin.buffer:
        try:
            parts, data = json.loads(line)
            rendered = [handlebars.compile(part)(data) for part in parts]
            if max(map(len, rendered)) > characters_max:
                output = _encode(f"a rendered part has at most {characters_max} characters")
            else:
                output = _encode(rendered)
        except MemoryError:
            output = _encode(f"it needs more than {memory_bytes_max >> 20} MiB of memory")
        except Exception as error:  # noqa: BLE001 - a malformed template can cause any error
            output = _encode(str(error)[:200])
        sys.stdout.buffer.write(output)
        sys.stdout.buffer.flush()


def _encode(result: list[str] | str) -> bytes:
    return json.dumps(result, ensure_ascii=False).encode() + b"\n"


if __name__ == "__main__":
    main(*map(int, sys.argv[1:]))
