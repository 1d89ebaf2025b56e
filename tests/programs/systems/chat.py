"""Chat workload: while workers are killed, every user receives each message once, and all in the same order."""

import json
import random
from concurrent.futures import ThreadPoolExecutor
from threading import Event
from time import monotonic

from websockets.exceptions import ConnectionClosed, WebSocketException
from websockets.frames import CloseCode
from websockets.sync.client import connect

from tests.programs.systems.workers import Workers, until

PEOPLE = ("ann", "bob", "eve")
PAUSE_S = 0.05
WITHIN_S = 60.0


def play(workers: Workers, is_over: Event) -> str:
    sent: dict[str, int] = {}

    def talk(name: str) -> list[tuple[str, str]]:
        """Sends messages until the run ends, then returns all messages once they have been received."""
        received: list[tuple[str, str]] = []
        unsent: dict[str, str] = {}
        count = 0
        deadline_s = 0.0
        while True:
            after = received[-1][0] if received else "0"
            url = f"ws://127.0.0.1:{random.choice(workers.ports)}/tea?name={name}&password={name}&after={after}"
            try:
                with connect(url, open_timeout=5) as socket:
                    for number, text in unsent.items():
                        socket.send(json.dumps({"number": number, "text": text}))
                    while True:
                        if not is_over.is_set() and len(unsent) < 5:
                            count += 1
                            unsent[str(count)] = f"{name} {count}"
                            for _ in range(2 if count % 5 == 0 else 1):  # Simulate a client retry.
                                socket.send(json.dumps({"number": str(count), "text": f"{name} {count}"}))
                        elif is_over.is_set() and not unsent:
                            sent[name] = count
                            deadline_s = deadline_s or monotonic() + WITHIN_S
                            if len(sent) == len(PEOPLE) and len(received) >= sum(sent.values()):
                                return received
                            assert monotonic() < deadline_s, (name, len(received), sent)
                        try:
                            event = json.loads(socket.recv(timeout=PAUSE_S))
                        except TimeoutError:
                            continue
                        if "sent" in event:
                            unsent.pop(event["sent"], None)
                        elif "text" in event:
                            received.append((event["id"], event["text"]))
            except (ConnectionClosed, WebSocketException, OSError):
                is_over.wait(0.2)

    with ThreadPoolExecutor(len(PEOPLE)) as pool:
        first, *others = pool.map(talk, PEOPLE)
    assert all(received == first for received in others)
    said = [text for _, text in first]
    assert sorted(said) == sorted(f"{name} {number + 1}" for name in PEOPLE for number in range(sent[name]))
    until("what ann and bob have for themselves is closed to eve", lambda: _is_refused(workers, "ann%2Bbob", "eve"))
    return f"{len(said)} messages"


def _is_refused(workers: Workers, room: str, name: str) -> bool:
    try:
        with connect(f"ws://127.0.0.1:{random.choice(workers.ports)}/{room}?name={name}&password={name}") as socket:
            socket.recv()
    except ConnectionClosed as closed:
        return closed.rcvd is not None and closed.rcvd.code == CloseCode.POLICY_VIOLATION
    except (WebSocketException, OSError):
        pass
    return False
