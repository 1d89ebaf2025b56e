"""Steady object store workload, run in the third-party client environment: `objects_traffic URL,URL,... HISTORY`.

Each object is a register, and a delete writes null. Workers read and write a few shared keys, with small and large
objects, by single or multipart upload. The history is recorded for `orrery check`. An object's content is derived from
its value, so every read verifies all bytes.

Each line of standard input names a method of `Traffic`, whose result is printed. At end of input the workload stops,
and every object ever written is read once more.
"""

import hashlib
import itertools
import json
import random
import sys
import threading
import time

import boto3
from botocore.config import Config
from botocore.exceptions import BotoCoreError, ClientError

BUCKET = "chaos"
WORKERS = 6
KEYS = 4
"""Number of keys in use at a time."""
OPERATIONS_PER_KEY = 60
"""Operations after which a key is replaced. Short register histories are faster to check."""
SIZES = (100, 100, 5_000, 300_000, 3_000_000)
READ_TIMEOUT_S = 5.0
WAIT_S = 60.0
PAUSE_S = 0.01
BULK = 40
BULK_BYTES = 8_000_000
DEFINITE = {"SlowDown", "PreconditionFailed", "NoSuchKey", "NoSuchBucket"}
"""Error codes that guarantee that the operation had no effect."""


def body(value):
    """Returns `value` followed by pseudo-random bytes whose size and content are derived from it."""
    size = BULK_BYTES if value.startswith("bulk") else SIZES[int(value.rpartition(".")[2]) % len(SIZES)]
    return f"{value}\n".encode() + random.Random(value).randbytes(size)


def value_of(data):
    """Returns the value that `data` encodes. Corrupt data yields a value that was never written."""
    value = data.partition(b"\n")[0].decode(errors="replace")
    try:
        is_whole = data == body(value)
    except ValueError:
        is_whole = False
    return value if is_whole else f"damaged: {len(data)} bytes, {hashlib.sha256(data).hexdigest()}"


class Traffic:
    def __init__(self, urls, path):
        config = Config(
            retries={"total_max_attempts": 1}, connect_timeout=2, read_timeout=READ_TIMEOUT_S, max_pool_connections=10
        )
        self._clients = [boto3.client("s3", endpoint_url=url, config=config) for url in urls.split(",")]
        self._file = open(path, "x", buffering=1)  # noqa: SIM115 - open until the process ends
        self._lock = threading.Lock()
        self._done = [0] * WORKERS
        self._ended = threading.Event()
        self._failures = []
        self._keys = [f"key-{number}" for number in range(KEYS)]
        self._uses = itertools.count()
        self._all_keys = set(self._keys)
        self._wait("a bucket", self._has_bucket)
        self._threads = [threading.Thread(target=self._work, args=(number,), daemon=True) for number in range(WORKERS)]
        for thread in self._threads:
            thread.start()

    def _has_bucket(self):
        try:
            self._clients[0].create_bucket(Bucket=BUCKET)
        except ClientError as error:
            return error.response["Error"]["Code"] == "BucketAlreadyOwnedByYou"
        except BotoCoreError:
            return False
        return True

    def _record_event(self, process, kind, f, key, value=None):
        event = {"time": time.monotonic_ns(), "process": process, "type": kind, "f": f, "key": key, "value": value}
        with self._lock:
            self._file.write(json.dumps(event) + "\n")

    def _work(self, worker):
        try:
            self._run_operations(worker)
        except Exception as error:  # noqa: BLE001 - reported by the next wait
            self._failures.append(repr(error))

    def _run_operations(self, worker):
        choice = random.Random(worker)
        client = worker
        for number in itertools.count():
            if self._ended.is_set():
                return
            # An operation that timed out may still take effect, so a history process is never reused.
            process = f"{worker}.{number}"
            f = choice.choice(("read", "read", "read", "put", "put", "upload", "delete"))
            if self._operate(self._clients[client % len(self._clients)], process, f, self._choose_key(choice)):
                self._done[worker] += 1
            else:
                client += 1
            time.sleep(PAUSE_S)

    def _choose_key(self, choice):
        use = next(self._uses)
        if use % OPERATIONS_PER_KEY == 0:
            self._keys[use // OPERATIONS_PER_KEY % KEYS] = key = f"key-{use}"
            self._all_keys.add(key)
        return choice.choice(self._keys)

    def _operate(self, client, process, f, key):
        """Runs and records one operation. Returns whether it succeeded."""
        value = process if f in ("put", "upload") else None
        data = body(value) if value is not None else b""
        call, f = f, "read" if f == "read" else "write"
        self._record_event(process, "invoke", f, key, value)
        try:
            if call == "put":
                client.put_object(Bucket=BUCKET, Key=key, Body=data)
            elif call == "upload":
                self._upload(client, key, data)
            elif call == "delete":
                client.delete_object(Bucket=BUCKET, Key=key)
            else:
                value = value_of(client.get_object(Bucket=BUCKET, Key=key)["Body"].read())
        except ClientError as error:
            code = error.response["Error"]["Code"]
            if f == "read" and code == "NoSuchKey":
                self._record_event(process, "ok", f, key)
                return True
            self._record_event(process, "fail" if code in DEFINITE else "info", f, key, value)
            return False
        except BotoCoreError:
            self._record_event(process, "info", f, key, value)
            return False
        self._record_event(process, "ok", f, key, value)
        return True

    def _upload(self, client, key, data):
        """Runs a multipart upload with one part, because all parts but the last have a minimum size."""
        named = {"Bucket": BUCKET, "Key": key}
        named["UploadId"] = client.create_multipart_upload(**named)["UploadId"]
        etag = client.upload_part(**named, PartNumber=1, Body=data)["ETag"]
        client.complete_multipart_upload(**named, MultipartUpload={"Parts": [{"PartNumber": 1, "ETag": etag}]})

    def _wait(self, what, probe):
        deadline_s = time.monotonic() + WAIT_S
        while not (found := probe()):
            if self._failures:
                raise AssertionError(self._failures)
            if time.monotonic() > deadline_s:
                raise TimeoutError(f"not within {WAIT_S:g} s: {what}")
            time.sleep(0.02)
        return found

    def served(self):
        """Waits until every worker has completed more operations."""
        before = self._done.copy()
        self._wait(
            f"all workers are answered: {before}",
            lambda: all(now >= then + 2 * len(self._clients) for now, then in zip(self._done, before, strict=True)),
        )

    def much_written(self):
        """Writes more data than the small test disk holds."""
        for number in range(BULK):
            attempts = itertools.count()
            key = f"bulk-{number}"
            self._all_keys.add(key)
            self._wait(
                f"{key} is stored",
                lambda key=key, number=number, attempts=attempts: self._operate(
                    self._clients[number % len(self._clients)], f"bulk.{number}.{next(attempts)}", "put", key
                ),
            )

    def end(self):
        self._ended.set()
        for thread in self._threads:
            thread.join()
        assert not self._failures, self._failures
        for number, key in enumerate(sorted(self._all_keys)):
            attempts = itertools.count()
            self._wait(
                f"{key} is read",
                lambda key=key, number=number, attempts=attempts: self._operate(
                    self._clients[number % len(self._clients)], f"reader.{number}.{next(attempts)}", "read", key
                ),
            )


def main(urls, path):
    traffic = Traffic(urls, path)
    for line in sys.stdin:
        print(getattr(traffic, line.strip())(), flush=True)
    traffic.end()


if __name__ == "__main__":
    main(*sys.argv[1:])
