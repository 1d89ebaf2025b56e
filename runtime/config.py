"""Typed configuration from one TOML file and the environment.

A configuration is a msgspec Struct with `forbid_unknown_fields=True`, and nested Structs are sections. The docstring
below each field describes it, and `orrery config` prints that text. The environment overrides the file:
`ORRERY_KV__LISTEN` sets `listen` in `[kv]`. In variables, lists are comma-separated and tables are written as
`a=1,b=2`.
"""

import ast
import inspect
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from functools import cache
from itertools import pairwise
from typing import Annotated, Any, Literal, TypeAlias, TypeVar, get_args, get_origin, get_type_hints

import msgspec

from runtime.toml import parse_toml

PREFIX = "ORRERY_"
TOML_BYTES_MAX = 1 << 20
_TYPES = {str: "text", int: "integer", float: "number", bool: "true or false"}
_BOUNDS = ((">=", "ge"), (">", "gt"), ("<=", "le"), ("<", "lt"))
_UNIT = re.compile("_(bytes_per_s|bytes|ms|s|hours|share)(?:_max|_min)?$")
"""A pattern that matches the unit suffix in the name of a numeric setting."""
ITEMS_WITH_COMMAS = "items with commas"
"""The annotation of a list setting whose items are not split at commas if they are given as a JSON array."""

Retired: TypeAlias = Any
"""The type of an obsolete setting that has no effect. It defaults to None and accepts any value."""
C = TypeVar("C", bound=msgspec.Struct)


class ConfigError(ValueError):
    """An invalid key or value. The message names the key, its source and the expected value."""

    def __init__(self, key: str, source: str, reason: str) -> None:
        super().__init__(f"{key} ({source}): {reason}" if key else f"{source}: {reason}")
        self.key = key
        self.source = source
        self.reason = reason


def load(
    config: type[C],
    toml_text: str | None,
    environ: Mapping[str, str],
    *,
    file: str = "the file",
    reserved: Collection[str] = (),
) -> C:
    """Returns the validated configuration. `file` names the TOML text in error messages. Raises ConfigError.

    `reserved` lists variables meant for other programs. They are ignored unless they name a configuration key.
    """
    values: dict[str, Any] = {}
    if toml_text is not None:
        if len(toml_text) > TOML_BYTES_MAX:
            raise ConfigError("", file, f"longer than {TOML_BYTES_MAX} bytes")
        try:
            values = parse_toml(toml_text)
        except ValueError as error:
            raise ConfigError("", file, str(error)) from error
        _validate_section(config, values, "", file, strict=True)
    for name in sorted(environ):
        if not name.startswith(PREFIX):
            continue
        is_for_other_program = name in reserved and _is_unknown_key(config, name)
        if not is_for_other_program:
            _apply_env_override(config, values, name, environ[name])
    try:
        return msgspec.convert(values, config)
    except msgspec.ValidationError as error:
        raise ConfigError("", "configuration", str(error)) from error


def parse(config: type[C], key: str, text: str, source: str) -> object:
    """Parses and validates `text` as the value of `key` (such as `kv.tick_ms`), and returns it as a JSON/TOML type.

    `source` names the origin of the text in error messages. Raises ConfigError.
    """
    value = _parse_value(config, key.split("."), text, source, ".".join, "a dot")
    return list(value) if isinstance(value, tuple) else value


@cache
def section_fields(config: type[msgspec.Struct]) -> tuple[msgspec.structs.FieldInfo, ...]:
    """Returns the fields of a section. msgspec evaluates all annotations again in every call, so this caches them."""
    return msgspec.structs.fields(config)


def prepare(config: type[msgspec.Struct]) -> None:
    """Evaluates and caches the annotations of a configuration and its sections, as the first `load` would."""
    msgspec.msgpack.Decoder(config)  # msgspec keeps its own result in the class.
    section_fields(config)
    for kind in _type_hints(config).values():
        section = _as_section(kind)
        if section is not None:
            prepare(section)


def iter_values(config: msgspec.Struct, prefix: str = "") -> Iterator[tuple[str, Any, Any]]:
    """Yields the dotted key (such as `kv.listen`), type and value of every setting."""
    for field in section_fields(type(config)):
        value = getattr(config, field.name)
        if isinstance(value, msgspec.Struct):
            yield from iter_values(value, f"{prefix}{field.name}.")
        else:
            yield f"{prefix}{field.name}", field.type, value


class Setting(msgspec.Struct, frozen=True):
    """The documentation of one configuration key."""

    key: str
    variable: str
    """The name of the environment variable that overrides this setting."""
    type: str
    unit: str
    default: object
    description: str


def describe_settings(config: type[msgspec.Struct]) -> Iterator[Setting]:
    """Yields the documentation of every key in a configuration class. All keys must have defaults."""
    return _describe_section(config(), "")


def _describe_section(defaults: msgspec.Struct, prefix: str) -> Iterator[Setting]:
    hints = _type_hints(type(defaults))
    descriptions = _field_docstrings(type(defaults))
    for field in msgspec.structs.fields(defaults):
        kind = hints[field.name]
        default = getattr(defaults, field.name)
        key = f"{prefix}{field.name}"
        if isinstance(default, msgspec.Struct):
            yield from _describe_section(default, f"{key}.")
            continue
        if kind is Retired:
            continue
        unit_match = None if isinstance(default, str | bool) else _UNIT.search(field.name)
        yield Setting(
            key=key,
            variable=_env_variable_name(key.split(".")),
            type=_describe_type(kind),
            unit=unit_match[1] if unit_match else "",
            default=default,
            description=descriptions.get(field.name, ""),
        )


def _field_docstrings(config: type[msgspec.Struct]) -> dict[str, str]:
    """Returns the field docstrings by field name. Python discards them, so they are parsed from the source."""
    docstrings: dict[str, str] = {}
    for base in reversed(config.__mro__):
        if issubclass(base, msgspec.Struct) and base is not msgspec.Struct:
            module = ast.parse(inspect.getsource(base))
            statements = module.body[0].body  # type: ignore[attr-defined]
            for field, below in pairwise(statements):
                match field, below:
                    case ast.AnnAssign(target=ast.Name(id=name)), ast.Expr(value=ast.Constant(value=str(text))):
                        docstrings[name] = " ".join(text.split())
    return docstrings


def _validate_section(
    config: type[msgspec.Struct], values: dict[str, Any], prefix: str, source: str, *, strict: bool
) -> None:
    """Raises ConfigError for the first unknown key or invalid value. Does not check for missing keys."""
    hints = _type_hints(config)
    for key, value in values.items():
        path = f"{prefix}{key}"
        if key not in hints:
            raise ConfigError(path, source, f"unknown key; known here: {', '.join(sorted(hints))}")
        section = _as_section(hints[key])
        if section is not None and isinstance(value, dict):
            _validate_section(section, value, f"{path}.", source, strict=strict)
        else:
            try:
                values[key] = msgspec.to_builtins(msgspec.convert(value, hints[key], strict=strict))
            except msgspec.ValidationError as error:
                raise ConfigError(path, source, str(error)) from error


def _is_unknown_key(config: type[msgspec.Struct], name: str) -> bool:
    declared = _type_hints(config).get(name.removeprefix(PREFIX).lower())
    return declared is None or _as_section(declared) is not None


def _apply_env_override(config: type[msgspec.Struct], values: dict[str, Any], name: str, text: str) -> None:
    names = name[len(PREFIX) :].lower().split("__")
    value = _parse_value(config, names, text, f"environment {name}", _env_variable_name, "a double underscore")
    *sections, key = names
    table = values
    for section in sections:
        table = table.setdefault(section, {})
    table[key] = value


def _parse_value(
    config: type[msgspec.Struct],
    names: Sequence[str],
    text: str,
    source: str,
    format_key: Callable[[Sequence[str]], str],
    separator: str,
) -> object:
    """Parses `text` as the setting at key path `names`. Errors format paths with `format_key` and `separator`."""
    key = ".".join(names)
    kind: Any = config
    for depth, part in enumerate(names):
        section = _as_section(kind)
        hints = _type_hints(section) if section is not None else {}
        if part not in hints:
            known = ", ".join(format_key([*names[:depth], hint]) for hint in sorted(hints))
            raise ConfigError(key, source, f"unknown key; known here: {known or 'nothing'}")
        kind = hints[part]
    if _as_section(kind) is not None:
        raise ConfigError(key, source, f"is a section; append one of its keys after {separator}")
    value: object = text
    if _is_list(kind):
        value = _parse_items(text, kind)
    elif _is_dict_type(kind):
        value = _parse_pairs(_parse_items(text, kind), key, source)
    try:
        return msgspec.to_builtins(msgspec.convert(value, kind, strict=False))
    except msgspec.ValidationError as error:
        reason = str(error)
        if _is_literal_type(kind):
            choices = ", ".join(str(choice) for choice in get_args(_strip_annotated(kind)))
            reason += f"; there are: {choices}"
        raise ConfigError(key, source, reason) from error


def _parse_pairs(items: Sequence[str], key: str, source: str) -> dict[str, str]:
    """Parses items of the form `name=value`. Raises ConfigError."""
    pairs = {}
    for item in items:
        name, separator, value = item.partition("=")
        if not separator:
            raise ConfigError(key, source, f"{item!r} is not a pair as in a=1,b=2")
        pairs[name.strip()] = value.strip()
    return pairs


def _parse_items(text: str, kind: Any) -> list[str]:
    """Parses a JSON array of strings, or a comma-separated list."""
    try:
        items = msgspec.json.decode(text, type=list[str])
    except (msgspec.DecodeError, UnicodeError):
        items = [text]
    else:
        if ITEMS_WITH_COMMAS in getattr(kind, "__metadata__", ()):
            return items
    return [part.strip() for item in items for part in item.split(",") if part.strip()]


@cache
def _type_hints(config: type[msgspec.Struct]) -> dict[str, Any]:
    return get_type_hints(config, include_extras=True)


def _strip_annotated(kind: Any) -> Any:
    return _strip_annotated(get_args(kind)[0]) if get_origin(kind) is Annotated else kind


def _as_section(kind: Any) -> type[msgspec.Struct] | None:
    bare = _strip_annotated(kind)
    return bare if isinstance(bare, type) and issubclass(bare, msgspec.Struct) else None


def _is_list(kind: Any) -> bool:
    return get_origin(_strip_annotated(kind)) in (list, tuple, set, frozenset)


def _is_dict_type(kind: Any) -> bool:
    return get_origin(_strip_annotated(kind)) is dict


def _is_literal_type(kind: Any) -> bool:
    return get_origin(_strip_annotated(kind)) is Literal


def _constraints(kind: Any) -> list[msgspec.Meta]:
    return [constraint for constraint in getattr(kind, "__metadata__", ()) if isinstance(constraint, msgspec.Meta)]


def _describe_type(kind: Any) -> str:
    """Describes a type, such as `integer, >= 1, <= 64`, `memory or lsm` or `list of text`."""
    bare = _strip_annotated(kind)
    if _is_literal_type(kind):
        return " or ".join(get_args(bare))
    if _is_list(kind):
        return f"list of {_describe_type(get_args(bare)[0])}"
    if _is_dict_type(kind):
        _, value_type = get_args(bare)
        return f"table of {_describe_type(value_type)}, as in a=1,b=2"
    parts = [_TYPES[bare]]
    for constraint in _constraints(kind):
        for sign, name in _BOUNDS:
            bound = getattr(constraint, name)
            if bound is not None:
                parts.append(f"{sign} {bound}")
    return ", ".join(parts)


def _env_variable_name(path: Sequence[str]) -> str:
    return f"{PREFIX}{'__'.join(path)}".upper()
