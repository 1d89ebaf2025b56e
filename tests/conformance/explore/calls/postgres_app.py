"""An application on PostgreSQL, whose callers provide an open connection."""


def run_task(db):
    claimed = db.execute("UPDATE tasks SET status = 'RUNNING' WHERE status = 'NEW' RETURNING id").fetchone()
    if claimed:
        db.execute("UPDATE tasks SET status = 'DONE' WHERE id = %s", claimed)


def run_task_with_lease(db):
    claimed = db.execute(
        "UPDATE tasks SET status = 'RUNNING', leased_until = now() + '5 min' "
        "WHERE status = 'NEW' OR leased_until < now() RETURNING id"
    ).fetchone()
    if claimed:
        db.execute("UPDATE tasks SET status = 'DONE', leased_until = NULL WHERE id = %s", claimed)


async def count_attempt(db):
    runs = await db.fetchval("SELECT runs FROM tasks WHERE id = $1", 1)
    await db.execute("UPDATE tasks SET runs = $1", runs + 1)
