"""The functions of a `FunctionScore` query. `functions.py` evaluates them."""

from typing import Literal, TypeAlias

from msgspec import Struct


class _Function(Struct, frozen=True, array_like=True):
    pass


class FieldFactor(_Function, frozen=True, tag="field_factor"):
    """`modifier` applied to `factor` times the lowest value of a field. `unit` divides the values."""

    field: str
    unit: int
    factor: float
    modifier: str
    missing: float | None


class Origin(_Function, frozen=True):
    """A number or a point from which the distances of a field's values are measured, in `unit` or in meters."""

    field: str
    value: int | float | tuple[float, float]
    unit: int = 1


class Decay(_Function, frozen=True, tag="decay"):
    """Falls from 1 at the distance `offset` to `decay` at `offset + scale`. A document without values has 1."""

    origin: Origin
    curve: Literal["gauss", "exp", "linear"]
    scale: float
    offset: float
    decay: float
    mode: str


class Proximity(_Function, frozen=True, tag="proximity"):
    """Falls from 1 at the origin to 0.5 at the distance `pivot`. The closest value counts."""

    origin: Origin
    pivot: float


class Feature(_Function, frozen=True, tag="feature"):
    """Rises with a positive field. `parameter` is the pivot, or the summand of `log`. A pivot of 0 is the mean."""

    field: str
    curve: Literal["saturation", "log", "sigmoid", "linear"]
    parameter: float = 0.0
    exponent: float = 1.0


class Random(_Function, frozen=True, tag="random"):
    """A number from 0 up to 1 that depends only on the seed and on the lowest value of a field."""

    field: str
    seed: int


class Similarity(_Function, frozen=True, tag="similarity"):
    """OpenSearch's score for the distance between a field and a vector of packed float32."""

    field: str
    vector: bytes
    space: str


Function: TypeAlias = FieldFactor | Decay | Proximity | Feature | Random | Similarity
