"""An Airflow DAG that ingests new orders and then rebuilds the revenue report. Both tasks are safe to retry."""

from datetime import timedelta
from pathlib import Path

from airflow.providers.standard.operators.bash import BashOperator
from airflow.sdk import DAG

DEFAULTS = {"cwd": str(Path(__file__).parents[2]), "retries": 3, "retry_delay": timedelta(seconds=10)}

with DAG("revenue", schedule="@daily", max_active_runs=1, default_args=DEFAULTS):
    ingest = BashOperator(task_id="ingest", bash_command="make analytics-ingest")
    report = BashOperator(task_id="report", bash_command="make analytics-spark")
    ingest >> report
