"""The jobs of `examples/analytics` deliver every order exactly once while nodes and engines are killed.

`make analytics-tests` runs this suite. Orders arrive continuously while Spark and Flink run. Each node is killed once,
and the jobs must advance before it returns. Then all nodes and both engines are killed at once. The expected results
are computed in Python from the orders that were written.
"""

import itertools
import json
import os
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from datetime import datetime
from pathlib import Path
from subprocess import STDOUT, Popen
from typing import Any

import pytest
from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, TopicPartition
from pyiceberg.catalog.rest import RestCatalog
from pyiceberg.exceptions import NoSuchTableError, RESTError
from requests import RequestException

from examples.analytics.orders import CUSTOMERS, create_order, write_orders
from tests.conformance.clients import ROOT
from tests.conformance.clusters import OrreryCluster, wait_for
from tests.programs.supervised_process import SupervisedProcess

pytestmark = pytest.mark.timeout(3600)

WAIT_S_MAX = 600
NODE_GROUPS = [(f"tables-{number}", f"broker-{number}", f"objects-{number}") for number in (1, 2, 3)]
ORDERS_PER_WINDOW = 60
FIRST_ORDERS = 90
"""The input always ends in the middle of a window, so the watermark closes all earlier windows and no other."""

Row = dict[str, Any]


def aggregate(orders: Iterable[Row], key: Callable[[Row], Any]) -> list[tuple[Any, str, int, int]]:
    """Returns the sorted rows (key, product, number of orders, sum of cents)."""
    groups = defaultdict(list)
    for order in orders:
        groups[key(order), order["product"]].append(order["cents"])
    return sorted((*group, len(cents), sum(cents)) for group, cents in groups.items())


def sorted_results(rows: Iterable[Row], key: str) -> list[tuple[Any, str, int, int]]:
    return sorted((row[key], row["product"], row["orders"], row["cents"]) for row in rows)


class Shop:
    """A cluster, the example's make targets, and the expected results for the orders written so far."""

    def __init__(self, cluster: OrreryCluster, folder: Path) -> None:
        self.cluster = cluster
        self.folder = folder
        self.order_count = FIRST_ORDERS
        variables = json.loads(cluster.command("env", "--json"))
        self._brokers = variables["ORRERY_KAFKA_BOOTSTRAP"]
        self._environment = {"ORRERY_DATA_DIR": str(folder / "cluster")}
        s3 = {
            "s3.endpoint": variables["AWS_ENDPOINT_URL"],
            "s3.region": variables["AWS_REGION"],
            "s3.access-key-id": variables["AWS_ACCESS_KEY_ID"],
            "s3.secret-access-key": variables["AWS_SECRET_ACCESS_KEY"],
        }
        self.catalog = RestCatalog("orrery", uri=variables["PYICEBERG_CATALOG__DEFAULT__URI"], **s3)

    def start_target(self, *arguments: str) -> Popen[bytes]:
        with (self.folder / f"{arguments[0]}.log").open("ab") as log:
            environment = os.environ | self._environment
            return Popen(["make", *arguments], cwd=ROOT, env=environment, stdout=log, stderr=STDOUT)

    def supervise_target(self, *arguments: str) -> SupervisedProcess:
        log = self.folder / f"{arguments[0]}.log"
        return SupervisedProcess(lambda _: ["make", *arguments], log, self._environment)

    def read_log(self, target: str) -> str:
        return (self.folder / f"{target}.log").read_text()

    @contextmanager
    def traffic(self) -> Iterator[None]:
        """Writes one window of orders per second, so that every checkpoint and micro-batch has data to commit."""
        stopped = threading.Event()

        def write() -> None:
            while not stopped.wait(1):
                write_orders(self._brokers, range(self.order_count, self.order_count + ORDERS_PER_WINDOW))
                self.order_count += ORDERS_PER_WINDOW

        with ThreadPoolExecutor(1) as pool:
            writer = pool.submit(write)
            try:
                yield
            finally:
                stopped.set()
                writer.result()

    def expected_orders(self) -> list[Row]:
        orders: list[Row] = [create_order(number) for number in range(self.order_count)]
        return [order | {"ordered_at": datetime.fromisoformat(order["ordered_at"])} for order in orders]

    def expected_sales(self) -> list[tuple[Any, str, int, int]]:
        rows = aggregate(self.expected_orders(), lambda order: order["ordered_at"].replace(second=0))
        open_window = rows[-1][0]
        return [row for row in rows if row[0] != open_window]

    def count_rows(self, table: str) -> int:
        """Returns the number of rows in a table, or 0 if the table is missing or the catalog is unavailable."""
        try:
            snapshot = self.catalog.load_table(table).current_snapshot()
        except (NoSuchTableError, RESTError, RequestException):
            return 0
        return int(snapshot.summary["total-records"]) if snapshot else 0

    def read_table(self, table: str) -> list[Row]:
        return self.catalog.load_table(table).scan().to_arrow().to_pylist()

    def wait_for_jobs(self, extra_orders: int = 0) -> None:
        """Waits until both streaming jobs have committed the orders written so far, and `extra_orders` later ones."""
        count = self.order_count + extra_orders
        wait_for("the orders are written", lambda: self.order_count >= count, WAIT_S_MAX)
        sales = len(self.expected_sales())
        wait_for("Spark commits", lambda: self.count_rows("shop.orders") >= count, WAIT_S_MAX, every=2)
        wait_for("Flink commits", lambda: self.count_rows("shop.sales") >= sales, WAIT_S_MAX, every=2)

    def read_sales_topic(self, count: int) -> list[Row]:
        """Returns all committed records of Flink's topic once there are at least `count`."""
        settings = {"group.id": "test", "isolation.level": "read_committed", "enable.partition.eof": True}
        rows: list[Row] = []

        def read_to_end() -> bool:
            while message := consumer.poll(1):
                if not message.error():
                    rows.append(json.loads(message.value()))
                elif message.error().code() == KafkaError._PARTITION_EOF:
                    return len(rows) >= count
            return False

        with Consumer({"bootstrap.servers": self._brokers, "enable.auto.commit": False, **settings}) as consumer:
            consumer.assign([TopicPartition("sales", 0, OFFSET_BEGINNING)])
            wait_for(f"the topic has {count} committed records", read_to_end, WAIT_S_MAX)
        return [row | {"window_start": datetime.fromisoformat(row["window_start"])} for row in rows]

    @contextmanager
    def streaming_jobs(self) -> Iterator[SupervisedProcess]:
        """Runs both streaming jobs, yields Flink's process, and finally kills both with SIGKILL."""
        with closing(self.supervise_target("analytics-ingest", "FOLLOW=1")):
            with closing(self.supervise_target("analytics-flink")) as flink:
                yield flink


@pytest.fixture(scope="module")
def shop(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Shop]:
    folder = tmp_path_factory.mktemp("analytics")
    print(f"\nthe logs are in {folder}")
    with ExitStack() as stack:
        stack.enter_context(pytest.MonkeyPatch.context()).setenv("AWS_EC2_METADATA_DISABLED", "true")
        cluster = stack.enter_context(closing(OrreryCluster(folder / "cluster", services="broker,tables")))
        shop = Shop(cluster, folder)
        stack.enter_context(shop.catalog)
        assert shop.start_target("analytics-orders", f"ORDERS={FIRST_ORDERS}").wait() == 0
        yield shop


@pytest.fixture(scope="module")
def sales_records(shop: Shop) -> list[Row]:
    """Runs the streaming jobs through all faults, and returns the records in Flink's topic."""
    with shop.streaming_jobs() as flink, ExitStack() as traffic:
        shop.wait_for_jobs()
        traffic.enter_context(shop.traffic())
        for nodes in NODE_GROUPS:
            shop.wait_for_jobs(ORDERS_PER_WINDOW)
            shop.cluster.kill_processes(*nodes)
            if nodes == NODE_GROUPS[1]:
                flink.kill()
            shop.wait_for_jobs(2 * ORDERS_PER_WINDOW)
            print(f"both jobs advanced without {', '.join(nodes)}: {shop.order_count} orders", flush=True)
            shop.cluster.command("start", *nodes)
        traffic.close()
        shop.cluster.kill_processes(*itertools.chain(*NODE_GROUPS))
    shop.cluster.command("start", *itertools.chain(*NODE_GROUPS))
    with shop.streaming_jobs():
        with shop.traffic():
            count = shop.order_count
            wait_for("more orders are written", lambda: shop.order_count > count, WAIT_S_MAX)
        shop.wait_for_jobs()
        print(f"both jobs caught up after all processes were killed: {shop.order_count} orders", flush=True)
        return shop.read_sales_topic(len(shop.expected_sales()))


@pytest.mark.usefixtures("sales_records")
def test_spark_ingests_every_order_once(shop: Shop) -> None:
    assert sorted(shop.read_table("shop.orders"), key=lambda row: row["id"]) == shop.expected_orders()


def test_flink_writes_every_window_once_to_the_topic(shop: Shop, sales_records: list[Row]) -> None:
    assert sorted_results(sales_records, "window_start") == shop.expected_sales()


@pytest.mark.usefixtures("sales_records")
def test_flink_writes_every_window_once_to_the_table(shop: Shop) -> None:
    assert sorted_results(shop.read_table("shop.sales"), "window_start") == shop.expected_sales()


@pytest.mark.usefixtures("sales_records")
def test_flink_restores_its_checkpoints_from_s3(shop: Shop) -> None:
    log = shop.read_log("analytics-flink")
    assert log.count("starting without a checkpoint") == 1
    assert log.count("restoring s3://checkpoints/flink/") >= 2


def test_the_dag_computes_the_revenue_while_nodes_are_killed(shop: Shop) -> None:
    def is_reporting() -> bool:
        return airflow.poll() is not None or "make analytics-spark" in shop.read_log("analytics-airflow")

    with shop.start_target("analytics-airflow") as airflow:
        wait_for("the batch job starts", is_reporting, WAIT_S_MAX, every=1)
        for nodes in itertools.cycle(NODE_GROUPS):
            shop.cluster.kill_processes(*nodes)
            shop.cluster.command("start", *nodes)
            print(f"killed and restarted {', '.join(nodes)} during the batch job", flush=True)
            if airflow.poll() is not None:
                break
    assert airflow.returncode == 0, shop.read_log("analytics-airflow")
    countries = {customer["id"]: customer["country"] for customer in CUSTOMERS}
    expected = aggregate(shop.expected_orders(), lambda order: countries[order["customer_id"]])
    assert sorted_results(shop.read_table("shop.revenue"), "country") == expected
