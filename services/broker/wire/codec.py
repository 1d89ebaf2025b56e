"""The Kafka message codec. It encodes and decodes any version of a message from the annotations of its class.

    class Partition(KafkaMessage):
        index: Int32
        leader_epoch: Annotated[Int32, Versions(9)] = -1      # absent before version 9

    data = decode(Partition, memoryview(frame), version=9)
    parts = encode(data, version=4)                           # buffers to send in order

Fields are serialized in declaration order. Tagged fields (KIP-482) are not used. Large Buffer values are not copied
when decoding or encoding.

The decoder and encoder for each class and version are generated as source code and compiled on first use, as in
`dataclasses`. They take a quarter of the time of nested closures, and every request passes through them.
"""

import struct
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import cache, lru_cache
from itertools import groupby
from types import NoneType, UnionType
from typing import Annotated, Any, ClassVar, Generic, NamedTuple, TypeVar, Union, cast, get_args, get_origin

import msgspec
from msgspec import structs

VERSION_MAX = 32767


class MalformedMessage(ValueError):
    """The bytes are not a valid message of the expected type and version."""


class TooManyElements(MalformedMessage):
    """A message has more array elements and tagged fields than the limit."""


class Versions(NamedTuple):
    """The inclusive range of Kafka API versions in which a message field is present."""

    first: int
    last: int = VERSION_MAX


class FixedSizeFormat(NamedTuple):
    """The `struct` format of a fixed-size field."""

    format: str


Int8 = Annotated[int, FixedSizeFormat("b")]
Int16 = Annotated[int, FixedSizeFormat("h")]
Int32 = Annotated[int, FixedSizeFormat("i")]
Int64 = Annotated[int, FixedSizeFormat("q")]
PartitionIndex = Annotated[int, FixedSizeFormat("i"), "partition"]
"""An Int32 in a request's array. The response has a structure for each, so it counts as a non-numeric element."""
Uuid = Annotated[bytes, FixedSizeFormat("16s")]
Buffer = bytes | bytearray | memoryview
"""A variable-length byte string. When decoded, it is a view into the message."""
NO_UUID = bytes(16)


class Api(NamedTuple):
    """The API key and version information shared by a request and its response."""

    key: int
    versions: tuple[int, int]
    """The lowest and highest version that this broker supports."""
    flexible: int = VERSION_MAX
    """The first API version that uses the flexible encoding: compact lengths and tagged fields."""
    throttled: int = 0
    """The first version whose response has `throttle_time_ms`."""
    spoken: int = 0
    """The version that Orrery's own clients send, or 0 for the highest."""


class KafkaMessage(msgspec.Struct):
    """A message or a nested structure. Every field has a default."""

    api: ClassVar[Api] = Api(-1, (0, 0))


MessageT = TypeVar("MessageT", bound=KafkaMessage)
MessageT_co = TypeVar("MessageT_co", bound=KafkaMessage, covariant=True)


class KafkaResponse(KafkaMessage):
    """The base class of top-level Kafka response messages."""

    throttle_time_ms: Int32 = 0


class KafkaRequest(KafkaMessage, Generic[MessageT_co]):
    """A top-level request. It declares its `api` and its response class."""

    response: ClassVar[type[KafkaMessage]]

    def __init_subclass__(cls) -> None:
        (cls.response,) = get_args(vars(cls)["__orig_bases__"][0])
        cls.response.api = cls.api


class ReusedArray(list[MessageT]):
    """An array of structures that many responses contain. It is encoded once per version, so it must not change."""

    def __init__(self, elements: Iterable[MessageT]) -> None:
        super().__init__(elements)
        self._encoded: dict[int, bytes] = {}

    def encoded(self, version: int, is_flexible: bool) -> bytes:
        """Returns the encoded elements, without the array's length."""
        if version not in self._encoded:
            writer = MessageWriter()
            for element in self:
                _compile_encoder(type(element), version, is_flexible)(writer, element)
            self._encoded[version] = b"".join(writer.finish())
        return self._encoded[version]


ELEMENTS_MAX = 2_000_000
"""The maximum number of array elements and tagged fields per message."""
ELEMENT_WEIGHT = 8
"""The weight of a non-numeric array element towards ELEMENTS_MAX. Others count as 1."""
COPY_BYTES_MAX = 4096
"""The largest buffer that the encoder copies. It includes longer buffers by reference."""


def decode(kind: type[MessageT], data: memoryview, version: int, elements_max: int = ELEMENTS_MAX) -> MessageT:
    """Decodes a complete message. Raises MalformedMessage."""
    try:
        message, end = _compile_decoder(kind, version)(data, elements_max)
    except (struct.error, IndexError, UnicodeDecodeError) as error:
        raise MalformedMessage(f"{kind.__name__} of version {version}: {error}") from error
    # The generated decoders do not detect a truncated last string or buffer; this check does.
    if end > len(data):
        raise MalformedMessage(f"{kind.__name__} of version {version}: {len(data)} bytes of {end}")
    # Trailing bytes are ignored, as in Kafka: they may belong to a newer version.
    return cast("MessageT", message)


def encode(message: KafkaMessage, version: int, writer: "MessageWriter | None" = None) -> list[Buffer]:
    """Encodes a message after `writer`'s content, and returns buffers. Raises struct.error for out-of-range numbers."""
    writer = writer or MessageWriter()
    _compile_encoder(type(message), version, version >= message.api.flexible)(writer, message)
    return writer.finish()


class MessageWriter:
    """Collects an encoded Kafka protocol message as a list of buffers."""

    __slots__ = ("_parts", "tail")

    def __init__(self) -> None:
        self._parts: list[Buffer] = []
        self.tail = bytearray()
        """The small writes that were copied since the last buffer that was added without copying."""

    def put(self, data: Buffer) -> None:
        if len(data) <= COPY_BYTES_MAX:
            self.tail += data
        else:
            self._parts += (self.tail, data)
            self.tail = bytearray()

    def put_varint(self, value: int) -> None:
        while value > 0x7F:
            self.tail.append(value & 0x7F | 0x80)
            value >>= 7
        self.tail.append(value)

    def finish(self) -> list[Buffer]:
        return [*self._parts, self.tail]


def _read_varint(data: memoryview, position: int) -> tuple[int, int]:
    """Decodes an unsigned varint of up to 32 bits. Returns it and the next position."""
    value = 0
    for shift in range(0, 35, 7):
        byte = data[position]
        position += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, position
    raise MalformedMessage("a number of more than five bytes")


@lru_cache(maxsize=256)
def _array_struct(format_: str, count: int) -> struct.Struct:
    return struct.Struct(f">{count}{format_}")


def _raise_malformed(what: str) -> None:
    raise MalformedMessage(what)


def field_types_for_version(kind: type[KafkaMessage], version: int) -> dict[str, object]:
    """Returns the types of the fields that are present in a version, by name."""
    fields = {}
    for field in structs.fields(kind):
        annotations = getattr(field.type, "__metadata__", ())
        first = kind.api.throttled if field.name == "throttle_time_ms" else 0
        versions = next((annotation for annotation in annotations if isinstance(annotation, Versions)), Versions(first))
        if versions.first <= version <= versions.last:
            fields[field.name] = field.type
    return fields


_BUFFER_LIST = "parts"
"""Marks `list[Buffer]`: one byte string that is sent from several buffers. The protocol has no list of byte strings."""


class _WireType(NamedTuple):
    format: str | None
    """The `struct` format string of a fixed-size wire type."""
    base: object
    """The kind of a variable-size type: `str`, Buffer, _BUFFER_LIST, `list` or KafkaMessage."""
    element: Any
    """The element type of a list, or the class of a message."""
    is_nullable: bool


def _wire_type(hint: object) -> _WireType:
    """Returns the wire representation of a type hint. Raises TypeError if the protocol has no such type."""
    annotations = getattr(hint, "__metadata__", ())
    fixed = next((annotation.format for annotation in annotations if isinstance(annotation, FixedSizeFormat)), None)
    if annotations:
        hint = get_args(hint)[0]
    if fixed is not None or hint is bool:
        return _WireType(fixed or "?", None, None, False)
    if hint in (Buffer, Buffer | None):
        return _WireType(None, Buffer, None, hint != Buffer)
    if hint == list[Buffer]:
        return _WireType(None, _BUFFER_LIST, None, True)
    is_nullable = get_origin(hint) in (Union, UnionType)
    if is_nullable:
        (hint,) = (member for member in get_args(hint) if member is not NoneType)
    if get_origin(hint) is list:
        return _WireType(None, list, get_args(hint)[0], is_nullable)
    if hint is str:
        return _WireType(None, str, None, is_nullable)
    kind = get_origin(hint) or hint
    if isinstance(kind, type) and issubclass(kind, KafkaMessage):
        return _WireType(None, KafkaMessage, hint, is_nullable)
    raise TypeError(f"not a Kafka protocol type: {hint}")


def array_element_type(hint: object) -> type[KafkaMessage] | None:
    """Returns the class of the structures in a field of this type, or None unless it is an array of structures."""
    wire_type = _wire_type(hint)
    if wire_type.base is not list:
        return None
    is_structure = _wire_type(wire_type.element).base is KafkaMessage
    return wire_type.element if is_structure else None


class _SourceBuilder:
    """Builds the source of one codec function, and the global names that the source uses."""

    def __init__(self, head: str, version: int, is_flexible: bool) -> None:
        self.version = version
        self.is_flexible = is_flexible
        self._lines = [head]
        self._depth = 1
        self._variable_count = 0
        self._constants: dict[str, object] = {
            "numbers": _array_struct,
            "read_varint": _read_varint,
            "refuse": _raise_malformed,
            "ReusedArray": ReusedArray,
            "TooManyElements": TooManyElements,
        }

    def add(self, *lines: str) -> None:
        self._lines += ["    " * self._depth + line for line in lines]

    @contextmanager
    def block(self, head: str) -> Iterator[None]:
        self.add(head)
        self._depth += 1
        yield
        self._depth -= 1

    def new_variable(self) -> str:
        self._variable_count += 1
        return f"v{self._variable_count}"

    def add_constant(self, value: object) -> str:
        name = f"c{len(self._constants)}"
        self._constants[name] = value
        return name

    def compile(self) -> object:
        exec("\n".join(self._lines), self._constants)  # noqa: S102  the text comes from our own classes alone
        return self._constants["function"]


def _group_fields_by_format(kind: type[KafkaMessage], version: int) -> Iterator[tuple[str, list[tuple[str, object]]]]:
    """Yields the (name, type) fields of a version in runs. A run of fixed-size fields comes with its combined `struct`
    format; a run of other fields comes with an empty format.
    """

    def format_of(field: tuple[str, object]) -> str:
        _, hint = field
        return _wire_type(hint).format or ""

    def is_fixed_size(field: tuple[str, object]) -> bool:
        return bool(format_of(field))

    for _, run in groupby(field_types_for_version(kind, version).items(), is_fixed_size):
        fields = list(run)
        yield "".join(map(format_of, fields)), fields


@cache
def _compile_decoder(kind: type[KafkaMessage], version: int) -> Callable[[memoryview, int], tuple[object, int]]:
    """Generates the decoder, which returns a message and the position of its end."""
    source = _SourceBuilder("def function(data, elements_max):", version, version >= kind.api.flexible)
    source.add("position = elements = 0")
    message = _emit_read_message(source, kind)
    source.add(f"return {message}, position")
    return cast("Callable[[memoryview, int], tuple[object, int]]", source.compile())


def _emit_read(source: _SourceBuilder, hint: object) -> str:
    """Emits code that decodes a value, and returns the expression for the result."""
    wire_type = _wire_type(hint)
    if wire_type.format is not None:
        return _emit_read_numbers(source, wire_type.format, 1)[0]
    if wire_type.base is KafkaMessage:
        if not wire_type.is_nullable:
            return _emit_read_message(source, wire_type.element)
        # A nullable structure starts with a signed byte that is negative for null.
        value = source.new_variable()
        source.add(f"{value} = None", "position += 1")
        with source.block("if data[position - 1] < 0x80:"):
            message = _emit_read_message(source, wire_type.element)
            source.add(f"{value} = {message}")
        return value
    length = source.new_variable()
    value = source.new_variable()
    if source.is_flexible:
        # A compact length is a varint of the length plus one. The one-byte case is decoded inline.
        source.add(f"{length} = data[position] - 1", "position += 1")
        with source.block(f"if {length} >= 0x7F:"):
            source.add(f"{length}, position = read_varint(data, position - 1)", f"{length} -= 1")
    else:
        length_format = "h" if wire_type.base is str else "i"
        (decoded_length,) = _emit_read_numbers(source, length_format, 1)
        source.add(f"{length} = {decoded_length}")
    with source.block(f"if {length} < 0:"):
        null = "[]" if wire_type.base is _BUFFER_LIST else "None"
        source.add(f"{value} = {null}" if wire_type.is_nullable else "refuse('null where a value must be')")
    with source.block("else:"):
        if wire_type.base is list:
            _emit_read_array(source, wire_type.element, length, value)
        else:
            view = f"data[position : position + {length}]"
            if wire_type.base is str:
                view = f"str({view}, 'utf-8')"
            source.add(f"{value} = [{view}]" if wire_type.base is _BUFFER_LIST else f"{value} = {view}")
            source.add(f"position += {length}")
    return value


def _emit_read_numbers(source: _SourceBuilder, formats: str, count: int) -> list[str]:
    """Emits code that decodes consecutive fixed-size fields, and returns their variable names."""
    layout = struct.Struct(">" + formats)
    names = [source.new_variable() for _ in range(count)]
    unpack = source.add_constant(layout.unpack_from)
    source.add(f"{', '.join(names)}, = {unpack}(data, position)")
    source.add(f"position += {layout.size}")
    return names


def _emit_count_elements(source: _SourceBuilder, count: str) -> None:
    source.add(f"elements += {count}")
    with source.block("if elements > elements_max:"):
        source.add("raise TooManyElements('too many array elements')")


def _emit_read_array(source: _SourceBuilder, element: object, length: str, value: str) -> None:
    number_format = _wire_type(element).format
    is_weighted = number_format is None or element == PartitionIndex
    with source.block(f"if {length} > len(data) - position:"):
        source.add(f"refuse(f'an array of {{{length}}} elements')")
    _emit_count_elements(source, f"{length} * {ELEMENT_WEIGHT}" if is_weighted else length)
    if number_format is not None and len(number_format) == 1:
        layout = source.new_variable()
        source.add(f"{layout} = numbers({number_format!r}, {length})")
        source.add(f"{value} = list({layout}.unpack_from(data, position))", f"position += {layout}.size")
        return
    source.add(f"{value} = []")
    with source.block(f"for _ in range({length}):"):
        decoded = _emit_read(source, element)
        source.add(f"{value}.append({decoded})")


def _emit_read_message(source: _SourceBuilder, kind: type[KafkaMessage]) -> str:
    """Emits code that decodes the fields of a structure, and returns the expression that constructs it."""
    values: dict[str, str] = {}
    for formats, fields in _group_fields_by_format(kind, source.version):
        if formats:
            expressions = _emit_read_numbers(source, formats, len(fields))
        else:
            expressions = [_emit_read(source, hint) for _, hint in fields]
        names = [name for name, _ in fields]
        values.update(zip(names, expressions, strict=True))
    if source.is_flexible:
        _emit_skip_tagged_fields(source)
    kind = get_origin(kind) or kind
    # After a field that is absent in this version, arguments are passed by keyword.
    arguments = []
    for (name, value), declared_name in zip(values.items(), kind.__struct_fields__, strict=False):
        arguments.append(value if name == declared_name else f"{name}={value}")
    constructor = source.add_constant(kind)
    return f"{constructor}({', '.join(arguments)})"


def _emit_skip_tagged_fields(source: _SourceBuilder) -> None:
    source.add("position += 1")
    with source.block("if data[position - 1]:"):
        count = source.new_variable()
        size = source.new_variable()
        source.add(f"{count}, position = read_varint(data, position - 1)")
        _emit_count_elements(source, count)
        with source.block(f"for _ in range({count}):"):
            source.add("_, position = read_varint(data, position)", f"{size}, position = read_varint(data, position)")
            source.add(f"position += {size}")


@cache
def _compile_encoder(
    kind: type[KafkaMessage], version: int, is_flexible: bool
) -> Callable[[MessageWriter, object], None]:
    source = _SourceBuilder("def function(writer, value):", version, is_flexible)
    source.add("tail = writer.tail")
    _emit_write_message(source, kind, "value")
    return cast("Callable[[MessageWriter, object], None]", source.compile())


def _emit_write(source: _SourceBuilder, hint: object, value: str) -> None:
    """Emits code that encodes the expression `value`."""
    wire_type = _wire_type(hint)
    if wire_type.format is not None:
        _emit_write_numbers(source, wire_type.format, [value])
        return
    if wire_type.base is KafkaMessage:
        if not wire_type.is_nullable:
            _emit_write_message(source, wire_type.element, value)
            return
        with source.block(f"if {value} is None:"):
            source.add("tail.append(0xFF)")
        with source.block("else:"):
            source.add("tail.append(1)")
            _emit_write_message(source, wire_type.element, value)
        return
    length = source.new_variable()
    with source.block(f"if {value} is None:"):
        _emit_write_length(source, wire_type, "-1")
    with source.block("else:"):
        if wire_type.base is str:
            text = source.new_variable()
            source.add(f"{text} = {value}.encode()")
            value = text
        if wire_type.base is _BUFFER_LIST:
            source.add(f"{length} = sum(map(len, {value}))")
        else:
            source.add(f"{length} = len({value})")
        _emit_write_length(source, wire_type, length)
        if wire_type.base is str:
            source.add(f"tail += {value}")
        elif wire_type.base is list:
            _emit_write_array(source, wire_type.element, length, value)
        else:
            buffers = value if wire_type.base is _BUFFER_LIST else f"({value},)"
            source.add(f"for part in {buffers}: writer.put(part)")
            source.add("tail = writer.tail")


def _emit_write_length(source: _SourceBuilder, wire_type: _WireType, length: str) -> None:
    if not source.is_flexible:
        _emit_write_numbers(source, "h" if wire_type.base is str else "i", [length])
        return
    with source.block(f"if {length} < 0x7F:"):
        source.add(f"tail.append({length} + 1)")
    with source.block("else:"):
        source.add(f"writer.put_varint({length} + 1)")


def _emit_write_numbers(source: _SourceBuilder, formats: str, values: list[str]) -> None:
    pack = source.add_constant(struct.Struct(">" + formats).pack)
    source.add(f"tail += {pack}({', '.join(values)})")


def _emit_write_array(source: _SourceBuilder, element: object, length: str, value: str) -> None:
    number_format = _wire_type(element).format
    if number_format is not None and len(number_format) == 1:
        source.add(f"tail += numbers({number_format!r}, {length}).pack(*{value})")
        return
    element_variable = source.new_variable()
    with source.block(f"if type({value}) is ReusedArray:"):
        source.add(f"writer.put({value}.encoded({source.version}, {source.is_flexible}))", "tail = writer.tail")
    with source.block("else:"), source.block(f"for {element_variable} in {value}:"):
        _emit_write(source, element, element_variable)


def _emit_write_message(source: _SourceBuilder, kind: type[KafkaMessage], value: str) -> None:
    for formats, fields in _group_fields_by_format(kind, source.version):
        if formats:
            _emit_write_numbers(source, formats, [f"{value}.{name}" for name, _ in fields])
            continue
        for name, hint in fields:
            part = source.new_variable()
            source.add(f"{part} = {value}.{name}")
            _emit_write(source, hint, part)
    if source.is_flexible:
        source.add("tail.append(0)")  # The number of tagged fields.
