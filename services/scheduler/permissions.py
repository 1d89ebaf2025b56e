"""The permissions of the scheduler. Resources are the names of schedules, which are GROUP/NAME in a schedule group."""

from cluster.pipeline.permissions import READ, WRITE, Permission

PERMISSIONS: dict[str, Permission] = {
    **{f"Scheduler/{method}": WRITE.on("name") for method in ("Put", "Delete", "Pause", "Resume", "RunNow")},
    "Scheduler/Get": READ.on("name"),
    "Scheduler/ListRuns": READ.on("name"),
    "Scheduler/List": READ,
}
