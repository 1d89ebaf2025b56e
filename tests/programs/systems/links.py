"""Link shortener workload: every successful redirect is counted, and no click is counted twice."""

import http.client
import random
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from threading import Event

from tests.programs.systems.workers import Workers, until

LINKS = 5
READERS = 4


def play(workers: Workers, is_over: Event) -> str:
    names = [f"page-{number}" for number in range(LINKS)]
    for name in names:
        workers("POST", "/links", url=f"https://example.org/{name}", name=name)
        assert workers("POST", "/links", url="https://example.org/other", name=name) is None, "a name is given once"

    def read(seed: int) -> tuple[Counter[str], Counter[str]]:
        draw = random.Random(seed)
        asked = Counter[str]()
        led = Counter[str]()
        while not is_over.wait(0.01):
            name = draw.choice(names)
            connection = http.client.HTTPConnection("127.0.0.1", draw.choice(workers.ports), timeout=15)
            try:
                connection.connect()
                asked[name] += 1  # From here on, a worker may count the click and die before responding.
                connection.request("GET", f"/{name}")
                response = connection.getresponse()
            except (OSError, http.client.HTTPException):  # A kill can truncate the response.
                continue
            finally:
                connection.close()
            if response.status == 302:
                assert response.headers["location"] == f"https://example.org/{name}"
                led[name] += 1
        return asked, led

    with ThreadPoolExecutor(READERS) as pool:
        found = list(pool.map(read, range(READERS)))
    asked = sum((each[0] for each in found), Counter[str]())
    led = sum((each[1] for each in found), Counter[str]())

    def are_counted() -> bool:
        counts = workers("GET", "/counts")
        assert all(count <= asked[name] for name, count in counts.items()), (counts, asked)
        return all(counts.get(name, 0) >= count for name, count in led.items())

    until(f"all clicks are counted: {led}", are_counted)
    return f"{led.total()} of {asked.total()} clicks led somewhere"
