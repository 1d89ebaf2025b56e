-- Counts the sales of each product per minute of event time, and writes them to a topic and to an Iceberg table.
-- Windows.java substitutes environment variables, and splits the file where an empty line follows a semicolon.

CREATE CATALOG orrery WITH (
  'type' = 'iceberg',
  'catalog-type' = 'rest',
  'uri' = '${PYICEBERG_CATALOG__DEFAULT__URI}',
  'io-impl' = 'org.apache.iceberg.aws.s3.S3FileIO'
);

CREATE TABLE IF NOT EXISTS orrery.shop.sales (window_start TIMESTAMP(6), product STRING, orders BIGINT, cents BIGINT);

CREATE TEMPORARY TABLE orders_topic (
  product STRING,
  cents BIGINT,
  ordered_at TIMESTAMP(3),
  WATERMARK FOR ordered_at AS ordered_at - INTERVAL '5' SECOND
) WITH (
  'connector' = 'kafka',
  'topic' = 'orders',
  'properties.bootstrap.servers' = '${ORRERY_KAFKA_BOOTSTRAP}',
  'properties.group.id' = 'flink',
  'scan.startup.mode' = 'earliest-offset',
  'format' = 'json',
  'json.timestamp-format.standard' = 'ISO-8601'
);

-- Flink's default transaction timeout of one hour exceeds the broker's maximum, as it exceeds Kafka's.
-- POOLING reuses transactional IDs. The default creates one per checkpoint, and the broker keeps each for seven days.
CREATE TEMPORARY TABLE sales_topic (window_start TIMESTAMP(3), product STRING, orders BIGINT, cents BIGINT) WITH (
  'connector' = 'kafka',
  'topic' = 'sales',
  'properties.bootstrap.servers' = '${ORRERY_KAFKA_BOOTSTRAP}',
  'properties.transaction.timeout.ms' = '900000',
  'sink.delivery-guarantee' = 'exactly-once',
  'sink.transactional-id-prefix' = 'sales',
  'sink.transaction-naming-strategy' = 'POOLING',
  'format' = 'json'
);

CREATE TEMPORARY VIEW sales_per_minute AS
SELECT window_start, product, COUNT(*) AS orders, SUM(cents) AS cents
FROM TUMBLE(TABLE orders_topic, DESCRIPTOR(ordered_at), INTERVAL '1' MINUTE)
GROUP BY window_start, window_end, product;

EXECUTE STATEMENT SET BEGIN
  INSERT INTO sales_topic SELECT * FROM sales_per_minute;
  INSERT INTO orrery.shop.sales SELECT * FROM sales_per_minute;
END;
