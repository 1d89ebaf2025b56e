"""Validates pipeline aggregations, which compute their results from the results of other aggregations."""

import re
from typing import Any

from services.search.aggregations import kinds
from services.search.aggregations.field_compiler import (
    CALENDAR,
    ORDER_KEYS_MAX,
    duration_ms,
    illegal,
    non_negative,
    percentile_options,
    reject_script,
)
from services.search.aggregations.paths import Path, resolve
from services.search.aggregations.pipelines import WINDOW_FUNCTIONS, evaluation_order
from services.search.errors import unsupported
from services.search.mapping.dates import UNIT_MS
from services.search.mapping.number_format import check_number_format
from services.search.options import Options, as_list, as_text
from services.search.plan import Aggregation

_MODELS = {"simple": "unweightedAvg", "linear": "linearWeightedAvg", "ewma": "ewma"}
_WINDOW_CALL = re.compile(r"(?:return )?MovingFunctions\.(\w+)\(values(?:, ?([01](?:\.\d{1,20})?))?\);?")
_UNIT_MS = UNIT_MS | {"M": 2_629_746_000, "q": 7_889_238_000, "y": 31_556_952_000}
"""The length of each calendar unit. Months, quarters and years have their average length."""


def compile_pipeline(name: str, kind: str, options: Options) -> Aggregation:
    """Reads the options. `check_pipelines` checks the paths once the siblings are compiled."""
    own: dict[str, Any] = {"gaps": options.choice("gap_policy", ("skip", "insert_zeros", "keep_values"), "skip")}
    if kind == "bucket_sort":
        return Aggregation(name, kind, options=own | _sort_options(options))
    if len(paths := options.texts("buckets_path")) != 1:
        raise illegal(f"buckets_path must contain a single entry for aggregation [{name}]")
    own["paths"] = paths
    if pattern := options.text("format", ""):
        own["number_format"] = check_number_format(pattern)
    match kind:
        case "derivative" if unit := options.text("unit", ""):
            own["unit_ms"] = _UNIT_MS[CALENDAR[unit]] if unit in CALENDAR else duration_ms(unit)
        case "serial_diff":
            own["lag"] = options.integer("lag", 1, 1)
        case "extended_stats_bucket":
            own["sigma"] = non_negative(name, options, "sigma", 2.0)
        case "percentiles_bucket":
            own |= percentile_options(options, "percents")
        case "moving_avg" | "moving_fn":
            own |= _window_options(name, kind, options)
    reject_script(name, options)
    return Aggregation(name, kind, options=own)


def _sort_options(options: Options) -> dict[str, Any]:
    criteria = (each if isinstance(each, dict) else {as_text(each): "asc"} for each in as_list(options.get("sort")))
    entries = [item for each in criteria for item in each.items()]
    if len(entries) > ORDER_KEYS_MAX:
        raise unsupported(f"a [sort] with more than {ORDER_KEYS_MAX} keys")
    descending = []
    for _, body in entries:
        entry = Options("sort", body if isinstance(body, dict) else {"order": body})
        descending.append(entry.choice("order", ("asc", "desc"), "asc") == "desc")
        entry.finish()
    start = options.integer("from", 0)
    size = options.integer("size", 2**31, 1)
    return {"paths": [path for path, _ in entries], "descending": descending, "start": start, "size": size}


def _window_options(name: str, kind: str, options: Options) -> dict[str, Any]:
    if (window := options.integer("window", 5 if kind == "moving_avg" else 0, -(2**31))) <= 0:
        raise illegal("[window] must be a positive, non-zero integer.")
    if kind == "moving_avg":
        settings = Options("settings", options.object("settings"))
        function = _MODELS[options.choice("model", _MODELS, "simple")]
        alpha = settings.number("alpha", 0.3, 0, 1) if function == "ewma" else 0
        settings.finish()
        options.choice("minimize", ("false",), "false")
        return {"window": window, "function": function, "alpha": alpha}
    script = options.required("script")
    call = _WINDOW_CALL.fullmatch(script.strip()) if isinstance(script, str) else None
    if not call or call[1] not in WINDOW_FUNCTIONS or (call[1] == "ewma") != bool(call[2]):
        raise unsupported(f"the Painless [script] in the aggregation [{name}], which is not a built-in function,")
    shift = options.integer("shift", 0, -(2**31))
    return {"window": window, "function": call[1], "alpha": float(call[2] or 0), "shift": shift}


def check_pipelines(parent: Aggregation | None, siblings: list[Aggregation]) -> None:
    """Checks the position and the paths of the pipeline aggregations among `siblings`."""
    for each in siblings:
        if each.kind not in kinds.PIPELINES:
            continue
        subject = f"{each.kind} aggregation [{each.name}]"
        if each.kind in kinds.SEQUENCE_PIPELINES:
            if parent is None or parent.kind not in kinds.HISTOGRAMS:
                raise illegal(f"{subject} must have a histogram, date_histogram or auto_date_histogram as parent")
            if parent.options.get("min_doc_count"):
                raise illegal(f"parent histogram of {subject} must have min_doc_count of 0")
        elif each.kind == "bucket_sort" and (parent is None or not kinds.is_multi_bucket(parent)):
            raise illegal(f"{subject} must be declared inside of another aggregation that has several buckets")
        for text in each.options["paths"]:
            _check_path(each, resolve(siblings, text))
    evaluation_order(siblings)


def _check_path(pipeline: Aggregation, path: Path) -> None:
    """Checks that a path gives one number for each bucket that the pipeline aggregation reads."""
    steps = path.steps[:-1] if path.metric == "_bucket_count" else path.steps
    lists = [step for step, key in steps if key is None and kinds.is_multi_bucket(step)]
    if pipeline.kind in kinds.SIBLING_PIPELINES and (not lists or lists.pop(0) is not steps[0][0]):
        raise illegal(
            f"The first aggregation in the buckets_path of [{pipeline.name}] must be a multi-bucket aggregation"
        )
    if lists or not path.metric:
        step = (lists or [steps[-1][0]])[0]
        found = "Object[]"
        if step.kind == "terms" and not path.metric:
            found = {"i": "LongTerms", "f": "DoubleTerms"}.get(step.key[0], "StringTerms")
        raise illegal(
            "buckets_path must reference either a number value or a single value numeric metric aggregation, "
            f"got: [{found}] at aggregation [{step.name}]"
        )
