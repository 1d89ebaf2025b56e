"""Two Spark jobs: `ingest` copies the topic of orders to an Iceberg table, and `report` aggregates that table."""

import argparse
import os

from pyspark.sql import SparkSession
from pyspark.sql.functions import col, from_json

ORDER_COLUMNS = "id BIGINT, customer_id BIGINT, product STRING, cents BIGINT, ordered_at TIMESTAMP_NTZ"


def create_session(name: str) -> SparkSession:
    """Returns a session whose default catalog is Orrery's. The catalog supplies the S3 endpoint of its tables."""
    settings = {
        "spark.sql.defaultCatalog": "orrery",
        "spark.sql.catalog.orrery": "org.apache.iceberg.spark.SparkCatalog",
        "spark.sql.catalog.orrery.type": "rest",
        "spark.sql.catalog.orrery.uri": os.environ["PYICEBERG_CATALOG__DEFAULT__URI"],
        "spark.sql.catalog.orrery.io-impl": "org.apache.iceberg.aws.s3.S3FileIO",
        # Streaming checkpoints use Hadoop's S3 client, which has its own settings.
        "spark.hadoop.fs.s3a.endpoint": os.environ["AWS_ENDPOINT_URL"],
        "spark.hadoop.fs.s3a.endpoint.region": os.environ["AWS_REGION"],
        "spark.hadoop.fs.s3a.path.style.access": "true",
        "spark.hadoop.fs.s3a.aws.credentials.provider": (
            "software.amazon.awssdk.auth.credentials.EnvironmentVariableCredentialsProvider"
        ),
    }
    return SparkSession.builder.appName(name).config(map=settings).getOrCreate()


def ingest(spark: SparkSession, *, follow: bool) -> None:
    """Appends new orders to `shop.orders` exactly once: Iceberg skips a micro-batch that it has already committed."""
    spark.sql(f"CREATE TABLE IF NOT EXISTS shop.orders ({ORDER_COLUMNS}) USING iceberg")
    writer = (
        spark.readStream.format("kafka")
        .option("kafka.bootstrap.servers", os.environ["ORRERY_KAFKA_BOOTSTRAP"])
        .option("subscribe", "orders")
        .option("startingOffsets", "earliest")
        .load()
        .select(from_json(col("value").cast("string"), ORDER_COLUMNS).alias("order"))
        .select("order.*")
        .writeStream.format("iceberg")
        .option("checkpointLocation", "s3a://checkpoints/spark")
    )
    writer = writer.trigger(processingTime="5 seconds") if follow else writer.trigger(availableNow=True)
    writer.toTable("shop.orders").awaitTermination()
    print(f"shop.orders has {spark.table('shop.orders').count()} rows")


def report(spark: SparkSession) -> None:
    """Replaces `shop.revenue` in one commit, so the job can be retried and readers never see a partial result."""
    spark.sql("""
        CREATE OR REPLACE TABLE shop.revenue USING iceberg AS
        SELECT country, product, count(*) AS orders, sum(cents) AS cents
        FROM shop.orders JOIN shop.customers ON orders.customer_id = customers.id
        GROUP BY country, product
    """)
    spark.table("shop.revenue").orderBy("country", "product").show()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("job", choices=["ingest", "report"])
    parser.add_argument("--follow", action="store_true", help="keep ingesting new orders until interrupted")
    arguments = parser.parse_args()
    with create_session(arguments.job) as spark:
        if arguments.job == "ingest":
            ingest(spark, follow=arguments.follow)
        else:
            report(spark)


if __name__ == "__main__":
    main()
