"""The checker accepts correct variants of the job, and the solution survives killed workers in a real cluster."""

import subprocess
import sys
from pathlib import Path

import pytest

from lab.learn.check import StageResult, check_stage
from lab.learn.lesson import find_lessons
from lab.learn.loader import Source

pytestmark = pytest.mark.slow

LESSON = find_lessons()["mapreduce"]

WORD_BELONGS_TO_THE_SPLIT_OF_ITS_END = """
import re
def map_split(text, start, end):
    words = [match[0] for match in re.finditer(r"\\S+", text) if start < match.end() <= end]
    return Counter(words).items()
"""
COMMIT_SKIPS_A_COMMITTED_TASK = """
def commit(store, task, attempt, files):
    if store.get(f"{task}/manifest") is None:
        for index in reversed(range(len(files))):
            store.create(f"{attempt}.{index}", files[index])
        store.create(f"{task}/manifest", "".join(f"{attempt}.{index}\\n" for index in range(len(files))))
"""
WORK_DRAINS_THE_QUEUE = """
def work(queue, run):
    while task := queue.receive():
        is_committed = False
        try:
            is_committed = run(task)
        finally:
            if is_committed:
                queue.delete(task)
"""


def check(definition: str, stage: int) -> StageResult:
    return check_stage(LESSON, Source("mapreduce.py", LESSON.read("solution.py") + definition), stage)


@pytest.mark.parametrize(
    ("definition", "stage"),
    [(WORD_BELONGS_TO_THE_SPLIT_OF_ITS_END, 1), (COMMIT_SKIPS_A_COMMITTED_TASK, 4), (WORK_DRAINS_THE_QUEUE, 6)],
    ids=["map", "commit", "work"],
)
def test_correct_variant_passes(definition: str, stage: int) -> None:
    assert check(definition, stage).problem == ""


def test_result_of_the_wrong_type() -> None:
    result = check("def reduce_pairs(pairs): return dict(pairs)", 3)
    assert result.problem == "return value: `reduce_pairs` returned the item 'to' instead of (word, count)"


@pytest.mark.rotating
def test_job_completes_although_workers_are_killed(tmp_path: Path) -> None:
    (tmp_path / "mapreduce.py").write_text(LESSON.read("solution.py"))
    command = [sys.executable, "-P", "-m", "orrery.main", "learn", "serve"]
    output = ""
    with subprocess.Popen(
        command, cwd=tmp_path, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as process:
        assert process.stdout is not None
        try:
            for line in process.stdout:
                output += line
                if "The job " in line:
                    break
        finally:
            process.terminate()
    assert "was killed by SIGKILL" in output
    assert "its result equals a sequential count" in output
    assert process.returncode == 0
