"""Rows, sequences, triggers, cascades and schemas in PostgreSQL."""

import psycopg

SCHEMA = """
CREATE SCHEMA {name};
SET search_path = {name};
CREATE TABLE orders (id serial PRIMARY KEY, amount int);
CREATE TABLE items (id int GENERATED ALWAYS AS IDENTITY, order_id int REFERENCES orders ON DELETE CASCADE);
CREATE TABLE audit (id serial, action text);
CREATE UNLOGGED TABLE scratch (amount int);
CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN INSERT INTO audit (action) VALUES (TG_OP); RETURN NULL; END';
CREATE TRIGGER record AFTER INSERT OR UPDATE OR DELETE ON orders FOR EACH ROW EXECUTE FUNCTION record();
CREATE FUNCTION place(amount int) RETURNS int LANGUAGE sql
    AS 'WITH placed AS (INSERT INTO orders (amount) VALUES (amount) RETURNING id)
        INSERT INTO items (order_id) SELECT id FROM placed RETURNING id';
"""


def _execute(apis, name, statements):
    """Returns the rows of the first statement, or its status."""
    with psycopg.connect(apis.env["DATABASE_URL"], autocommit=True, options=f"-c search_path={name}") as connection:
        cursor = connection.execute(statements)
        return cursor.fetchall() if cursor.description else cursor.statusmessage


def create_schema(apis, name, number):
    return _execute(apis, name, SCHEMA.format(name=name))


def insert_in_function(apis, name, number):
    return _execute(apis, name, f"SELECT place({number})")


def update(apis, name, number):
    return _execute(apis, name, f"UPDATE orders SET amount = amount + {number}")


def use_sequence_and_roll_back(apis, name, number):
    return _execute(apis, name, "BEGIN; SELECT place(0); ROLLBACK")


def insert_unlogged(apis, name, number):
    return _execute(apis, name, f"INSERT INTO scratch VALUES ({number})")


def add_column(apis, name, number):
    return _execute(apis, name, f"ALTER TABLE orders ADD COLUMN extra{number} int DEFAULT {number}")


def read_tables(apis, name, number):
    tables = ("orders", "items", "audit", "scratch")
    return [_execute(apis, name, f"SELECT * FROM {table} ORDER BY 1") for table in tables]


def drop_order(apis, name, number):
    return _execute(apis, name, "DELETE FROM orders WHERE id = (SELECT min(id) FROM orders)")


def drop_audit(apis, name, number):
    return _execute(apis, name, "TRUNCATE audit RESTART IDENTITY")
