"""Tests of counters and records against a model, for any batching of commands."""

from hypothesis import example, given
from hypothesis import strategies as st

from cluster.replica.record_state import RecordState
from storage.memory import MemoryEngine
from storage.merge_operators import CounterOperator

KEYS = (b"a", b"b")
commands = st.tuples(
    st.sampled_from(["add", "delete", "put"]),
    st.sampled_from(KEYS),
    st.booleans(),
    st.sampled_from(["", "write", "count", "scan"]),
)


@given(st.lists(commands, max_size=12))
@example([("add", b"a", True, "count")])
@example([("add", b"a", True, ""), ("put", b"b", False, "")])
@example([("add", b"a", True, ""), ("delete", b"a", True, "")])
def test_counters_do_not_depend_on_records_or_batching(steps):
    state = RecordState(MemoryEngine(CounterOperator()))
    model = {}

    def stored():
        return {key: CounterOperator.decode(value) for key, value in state.scan(b"a", b"z")}

    for index, (action, key, succeeds, then) in enumerate(steps, 1):
        state.begin_command(index)
        changed = dict(model)
        if action == "add":
            state.add(key, 1)
            changed[key] = changed.get(key, 0) + 1
        elif action == "put":
            state.put(key, CounterOperator.encode(7))
            changed[key] = 7
        else:
            state.delete(key)
            changed.pop(key, None)
        if succeeds:
            state.commit_command()
            model = changed
        else:
            state.abort_command()
        if then == "write":
            state.write_batch()
        elif then == "count":
            assert [state.count(each) for each in KEYS] == [model.get(each, 0) for each in KEYS]
        elif then == "scan":
            assert stored() == model
    state.write_batch()
    assert stored() == model
