"""Checks that backups scale: `python -m bench.backup [--scale N]`.

Fills kv, the broker, the object store and the cache of a new cluster, and runs a first backup, an unchanged second one,
`verify` and `restore`. Then it adds data until there is ten times as much, and repeats them with a new repository.
Prints one line of JSON per step with the command's peak memory, CPU time and elapsed time at both sizes.

Exits with 1 if a step needs more than 12 times the CPU time, or more memory than MEMORY_RATIO_MAX allows. A restore's
memory is only reported, because it runs the services' storage engines, whose indexes grow with the data.
"""

import argparse
import asyncio
import json
import os
import random
import re
import resource
import socket
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from urllib.parse import urlsplit

import grpc
from kafka import KafkaProducer

from cluster.clients.objects import Credentials, S3Client
from cluster.pb.etcd.etcdserverpb.rpc_pb2 import PutRequest, RequestOp, TxnRequest
from cluster.pb.etcd.etcdserverpb.rpc_pb2_grpc import KVStub
from net.http import HttpClient, parse_url
from plugin.backup.concurrency import run_concurrently
from runtime.real import EventLoopNet, SystemClock

FACTOR = 10
TIME_RATIO_MAX = 12
MEMORY_RATIO_MAX = 1.15
"""Peak memory varies by about this much between runs, depending on how many buffers are full at the same time."""
RECORDS = 4000
RECORD_BYTES = 1000
BATCH = 100
"""One unit of data in each of kv, the broker and the cache."""
OBJECTS = {500: 200, 17_000: 200, 3 << 20: 4}
"""The number of objects of each size in one unit. The first size is stored inline, and the others as blobs."""
MEASURING_SCRIPT = """\
import sys
from orrery.main import main
code = main(sys.argv[1:])
print(open("/proc/self/status").read())
sys.exit(code)
"""


def run_orrery(*arguments: object) -> dict[str, float]:
    """Runs a command and returns its peak memory, CPU time and elapsed time."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    start_s = time.monotonic()
    command = [sys.executable, "-c", MEASURING_SCRIPT, *map(str, arguments)]
    output = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return {
        "peak_mib": round(int(re.findall(r"VmHWM:\s+(\d+) kB", output)[0]) / 1024, 1),
        "cpu_s": round(after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, 2),
        "elapsed_s": round(time.monotonic() - start_s, 2),
    }


def fill(env: dict[str, str], units: range) -> None:
    """Writes these units of incompressible data to all services."""
    rng = random.Random(units.start)
    redis = urlsplit(env["REDIS_URL"])
    producer = KafkaProducer(bootstrap_servers=env["ORRERY_KAFKA_BOOTSTRAP"], batch_size=1 << 19, linger_ms=20)
    with (
        grpc.insecure_channel(env["ETCDCTL_ENDPOINTS"].split(",")[0].removeprefix("http://")) as channel,
        socket.create_connection((redis.hostname, redis.port)) as cache,
        cache.makefile("rb") as replies,
    ):
        for first in range(units.start * RECORDS, units.stop * RECORDS, BATCH):
            pairs = [(b"key-%d" % number, rng.randbytes(RECORD_BYTES)) for number in range(first, first + BATCH)]
            puts = [RequestOp(request_put=PutRequest(key=key, value=value)) for key, value in pairs]
            KVStub(channel).Txn(TxnRequest(success=puts))
            arguments = [b"MSET", *(argument for pair in pairs for argument in pair)]
            cache.sendall(
                b"*%d\r\n" % len(arguments)
                + b"".join(b"$%d\r\n%b\r\n" % (len(argument), argument) for argument in arguments)
            )
            assert replies.readline() == b"+OK\r\n"
            sent = [producer.send("records", value) for _, value in pairs]
    producer.flush()
    sent[-1].get()
    producer.close()
    asyncio.run(fill_objects(env, units, rng))


async def fill_objects(env: dict[str, str], units: range, rng: random.Random) -> None:
    http = HttpClient(EventLoopNet())
    key = Credentials(env["AWS_ACCESS_KEY_ID"], env["AWS_SECRET_ACCESS_KEY"])
    s3 = S3Client(http, parse_url(env["AWS_ENDPOINT_URL"]), key, SystemClock())

    async def put(size: int, number: int) -> None:
        await s3("PUT", "objects", f"{size}/{number}", body=rng.randbytes(size))

    if not units.start:
        await s3("PUT", "objects")
    for size, count in OBJECTS.items():
        await run_concurrently(put(size, number) for number in range(units.start * count, units.stop * count))
    http.close()


def measure(cluster: Path, folder: Path) -> dict[str, dict[str, float]]:
    with tempfile.TemporaryDirectory(dir=folder) as directory:
        repository = Path(directory, "repository")
        return {
            "first backup": run_orrery("backup", repository, "--data-dir", cluster),
            "second backup": run_orrery("backup", repository, "--data-dir", cluster, "--keep", 1),
            "verify": run_orrery("backup", "verify", repository),
            "restore": run_orrery("restore", repository, "--data-dir", Path(directory, "restored")),
        }


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--scale", type=int, default=1, help="units of data in the smaller backup, 28 MB each")
    parser.add_argument("--port-base", default="auto")
    parser.add_argument("--encrypt", action="store_true")
    options = parser.parse_args()
    os.environ["BACKUP_PASSPHRASE"] = "a passphrase" if options.encrypt else ""
    with tempfile.TemporaryDirectory(prefix="orrery-bench-") as name:
        folder = Path(name)
        cluster = Path(name, "cluster")
        services = ("--services", "kv,broker,objects,cache", "--profile", "small")
        try:
            run_orrery("up", "--detach", *services, "--port-base", options.port_base, "--data-dir", cluster)
            exports = subprocess.check_output([sys.executable, "-m", "orrery.main", "env", "--data-dir", cluster])
            env = dict(re.findall(r"export (\w+)='?([^'\n]*)", exports.decode()))
            fill(env, range(options.scale))
            small = measure(cluster, folder)
            fill(env, range(options.scale, FACTOR * options.scale))
            large = measure(cluster, folder)
        finally:
            run_orrery("down", "--data-dir", cluster)
    passed = True
    for step in small:
        ratios = {metric: round(large[step][metric] / small[step][metric], 2) for metric in small[step]}
        ok = ratios["cpu_s"] <= TIME_RATIO_MAX and (step == "restore" or ratios["peak_mib"] <= MEMORY_RATIO_MAX)
        print(json.dumps({"step": step, "ok": ok, "small": small[step], "large": large[step], "ratio": ratios}))
        passed &= ok
    return 0 if passed else 1


if __name__ == "__main__":
    sys.exit(main())
