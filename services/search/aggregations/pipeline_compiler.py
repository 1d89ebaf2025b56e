"""Validates pipeline aggregations, which compute their results from the results of other aggregations."""

import re
from typing import Any

from services.search.aggregations import kinds
from services.search.aggregations.common_options import (
    CALENDAR,
    KEYS_MAX,
    duration_ms,
    illegal,
    is_descending,
    non_negative,
    percentile_options,
    reject_script,
)
from services.search.aggregations.paths import Path, resolve
from services.search.aggregations.pipelines import WINDOW_FUNCTIONS, evaluation_order
from services.search.engine import field_kinds
from services.search.errors import unsupported
from services.search.mapping.dates import UNIT_MS
from services.search.mapping.number_format import check_number_format
from services.search.options import Options, as_list, as_text
from services.search.plan import Aggregation

_MODELS = {"simple": "unweightedAvg", "linear": "linearWeightedAvg", "ewma": "ewma"}
"""The function of each model of `moving_avg`."""
_TERMS_CLASSES = {field_kinds.INTEGER: "LongTerms", field_kinds.FLOAT: "DoubleTerms"}
"""The Java classes that OpenSearch names in an error."""
_LOWEST_INTEGER = -(2**31)
_ALL_BUCKETS = 2**31
_WINDOW_CALL = re.compile(r"(?:return )?MovingFunctions\.(\w+)\(values(?:, ?([01](?:\.\d{1,20})?))?\);?")
_UNIT_MS = UNIT_MS | {"M": 2_629_746_000, "q": 7_889_238_000, "y": 31_556_952_000}
"""The length of each calendar unit. Months, quarters and years have their average length."""


def compile_pipeline(name: str, kind: str, options: Options) -> Aggregation:
    """Reads the options. `check_pipelines` checks the paths once the siblings are compiled."""
    gap_policy = options.choice("gap_policy", ("skip", "insert_zeros", "keep_values"), "skip")
    compiled: dict[str, Any] = {"gaps": gap_policy}
    if kind == "bucket_sort":
        return Aggregation(name, kind, options=compiled | _sort_options(options))
    compiled["paths"] = options.texts("buckets_path")
    if len(compiled["paths"]) != 1:
        raise illegal(f"buckets_path must contain a single entry for aggregation [{name}]")
    if pattern := options.text("format", ""):
        compiled["number_format"] = check_number_format(pattern)
    match kind:
        case "derivative":
            if unit := options.text("unit", ""):
                compiled["unit_ms"] = _UNIT_MS[CALENDAR[unit]] if unit in CALENDAR else duration_ms(unit)
        case "serial_diff":
            compiled["lag"] = options.integer("lag", 1, lowest=1)
        case "extended_stats_bucket":
            compiled["sigma"] = non_negative(name, options, "sigma", 2.0)
        case "percentiles_bucket":
            compiled |= percentile_options(options, "percents")
        case "moving_avg":
            compiled |= _moving_average_options(options)
        case "moving_fn":
            compiled |= _moving_function_options(name, options)
    reject_script(name, options)
    return Aggregation(name, kind, options=compiled)


def _sort_options(options: Options) -> dict[str, Any]:
    criteria: list[tuple[str, Any]] = []
    for criterion in as_list(options.get("sort")):
        if isinstance(criterion, dict):
            criteria += criterion.items()
        else:
            criteria.append((as_text(criterion), "asc"))
    if len(criteria) > KEYS_MAX:
        raise unsupported(f"a [sort] with more than {KEYS_MAX} keys")
    descending = []
    for _, body in criteria:
        direction = Options("sort", body if isinstance(body, dict) else {"order": body})
        descending.append(is_descending(direction, "order"))
        direction.finish()
    return {
        "paths": [path for path, _ in criteria],
        "descending": descending,
        "start": options.integer("from", 0),
        "size": options.integer("size", _ALL_BUCKETS, lowest=1),
    }


def _window(options: Options, default: int) -> int:
    window = options.integer("window", default, lowest=_LOWEST_INTEGER)
    if window <= 0:
        raise illegal("[window] must be a positive, non-zero integer.")
    return window


def _moving_average_options(options: Options) -> dict[str, Any]:
    window = _window(options, default=5)
    settings = Options("settings", options.object("settings"))
    function = _MODELS[options.choice("model", _MODELS, "simple")]
    alpha = settings.number("alpha", 0.3, lowest=0, highest=1) if function == "ewma" else 0
    settings.finish()
    options.choice("minimize", ("false",), "false")
    return {"window": window, "function": function, "alpha": alpha}


def _moving_function_options(name: str, options: Options) -> dict[str, Any]:
    window = _window(options, default=0)
    script = options.required("script")
    call = _WINDOW_CALL.fullmatch(script.strip()) if isinstance(script, str) else None
    function, alpha = call.groups() if call else (None, None)
    needs_alpha = function == "ewma"
    if function not in WINDOW_FUNCTIONS or needs_alpha != (alpha is not None):
        raise unsupported(f"the Painless [script] in the aggregation [{name}], which is not a built-in function,")
    shift = options.integer("shift", 0, lowest=_LOWEST_INTEGER)
    return {"window": window, "function": function, "alpha": float(alpha or 0), "shift": shift}


def check_pipelines(parent: Aggregation | None, siblings: list[Aggregation]) -> None:
    """Checks the position and the paths of the pipeline aggregations among `siblings`."""
    for aggregation in siblings:
        if aggregation.kind in kinds.PIPELINES:
            _check_parent(aggregation, parent)
            for text in aggregation.options["paths"]:
                _check_path(aggregation, resolve(siblings, text))
    evaluation_order(siblings)  # This rejects cycles.


def _check_parent(pipeline: Aggregation, parent: Aggregation | None) -> None:
    subject = f"{pipeline.kind} aggregation [{pipeline.name}]"
    if pipeline.kind in kinds.SEQUENCE_PIPELINES:
        if parent is None or parent.kind not in kinds.HISTOGRAMS:
            raise illegal(f"{subject} must have a histogram, date_histogram or auto_date_histogram as parent")
        if parent.options.get("min_doc_count"):
            raise illegal(f"parent histogram of {subject} must have min_doc_count of 0")
    elif pipeline.kind == "bucket_sort" and (parent is None or not kinds.is_multi_bucket(parent)):
        raise illegal(f"{subject} must be declared inside of another aggregation that has several buckets")


def _check_path(pipeline: Aggregation, path: Path) -> None:
    """Checks that a path gives one number for each bucket that the pipeline aggregation reads."""
    steps = path.steps
    if path.metric == "_bucket_count":  # It reduces the last list to a number.
        steps = steps[:-1]
    if pipeline.kind in kinds.SIBLING_PIPELINES:  # It iterates over the first list.
        if not steps or not steps[0].is_bucket_list:
            raise illegal(
                f"The first aggregation in the buckets_path of [{pipeline.name}] must be a multi-bucket aggregation"
            )
        steps = steps[1:]
    lists = [step.aggregation for step in steps if step.is_bucket_list]
    if path.metric and not lists:
        return
    invalid = lists[0] if lists else path.steps[-1].aggregation
    type_name = "Object[]"
    if invalid.kind == "terms" and not path.metric:
        type_name = _TERMS_CLASSES.get(field_kinds.kind_of(invalid.key), "StringTerms")
    raise illegal(
        "buckets_path must reference either a number value or a single value numeric metric aggregation, "
        f"got: [{type_name}] at aggregation [{invalid.name}]"
    )
