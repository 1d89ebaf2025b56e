"""The operations of an RGA, with a JSON encoding for messages and a binary encoding for states.

    ["insert", [7, "ann"], [3, "bob"], "hi"]      inserts "h" as [7, "ann"] and "i" as [8, "ann"], after [3, "bob"]
    ["delete", [[7, "ann"], [8, "ann"]]]          deletes both characters

An operation is validated when it is constructed or decoded, so applying one never fails.
"""

from collections.abc import Iterable

import msgspec

from structures.crdt.encoding import MalformedState, Reader, Writer

CharacterId = tuple[int, str]
"""A Lamport timestamp and the name of the replica that inserted the character. Tuple order is the ID order."""

COUNTER_MAX = 2**53 - 1
"""Maximum counter in a character ID: the largest integer that a JavaScript replica represents exactly."""
REPLICA_LENGTH_MAX = 64
ENCODED_BYTES_MAX = 16 << 20
CHARACTERS_MAX = 1_000_000
"""Maximum number of inserted characters, and of deleted characters, in one message or serialized state."""
_DOCUMENT_START = (0, 0)
"""The serialized key (replica number and counter) of the position before the first character."""


def _check_id(character: CharacterId) -> None:
    """Raises MalformedState if the character ID's counter is out of range or its replica name is invalid."""
    counter, replica = character
    if not 1 <= counter <= COUNTER_MAX:
        raise MalformedState(f"an RGA counter must be between 1 and {COUNTER_MAX}")
    # ASCII names sort in the same order in every language.
    if not 1 <= len(replica) <= REPLICA_LENGTH_MAX or not replica.isascii():
        raise MalformedState(f"an RGA replica name must have 1 to {REPLICA_LENGTH_MAX} ASCII characters")


class Insertion(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="insert"):
    """Inserts `text` after the character `after`, or at the start of the document if `after` is None.

    The first character has the ID `first`. Each further character has the next counter and follows the previous one.
    """

    first: CharacterId
    after: CharacterId | None
    text: str

    def __post_init__(self) -> None:
        _check_id(self.first)
        first_counter, _ = self.first
        if first_counter + len(self.text) - 1 > COUNTER_MAX:
            raise MalformedState(f"an RGA counter must not exceed {COUNTER_MAX}")
        if self.after is not None:
            _check_id(self.after)
            after_counter, _ = self.after
            if after_counter >= first_counter:
                raise MalformedState("an insertion must have a higher counter than the character that it follows")
        try:
            self.text.encode()
        except UnicodeEncodeError:
            raise MalformedState("the inserted text contains an unpaired surrogate") from None


class Deletion(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True, tag="delete"):
    """Deletes the characters that have the given IDs."""

    characters: tuple[CharacterId, ...]

    def __post_init__(self) -> None:
        for character in self.characters:
            _check_id(character)


Operation = Insertion | Deletion

_DECODER = msgspec.json.Decoder(list[Operation])


def encode_operations(operations: Iterable[Operation]) -> bytes:
    """Returns the operations as a JSON array. Raises MalformedState if `decode_operations` would reject its size."""
    listed = list(operations)
    _check_character_limit(listed)
    data = msgspec.json.encode(listed)
    _check_size_limit(data)
    return data


def decode_operations(data: bytes | str) -> list[Operation]:
    """Parses a JSON array of operations. Raises MalformedState if the input is invalid or exceeds a limit."""
    _check_size_limit(data)
    try:
        operations = _DECODER.decode(data)
    except (msgspec.DecodeError, UnicodeError, RecursionError) as error:
        raise MalformedState(f"invalid RGA operations: {error}") from error
    _check_character_limit(operations)
    return operations


def write_state(writer: Writer, operations: list[Operation]) -> None:
    """Writes the result of `RGA.operations`: the replica names, the insertions, and the ranges of deleted IDs.

    An ID is written as the number of its replica name, from 1, and its counter. (0, 0) is the start of the document.
    """
    _check_character_limit(operations)
    insertions = [operation for operation in operations if isinstance(operation, Insertion)]
    deletions = [operation for operation in operations if isinstance(operation, Deletion)]
    deleted = [id_ for deletion in deletions for id_ in deletion.characters]
    ids = list(deleted)
    for insertion in insertions:
        ids.append(insertion.first)
        if insertion.after is not None:
            ids.append(insertion.after)
    names = sorted({name for _, name in ids})
    numbers = {name: number for number, name in enumerate(names, 1)}

    def write_id(id_: CharacterId | None) -> None:
        if id_ is None:
            replica_number, counter = _DOCUMENT_START
        else:
            counter, name = id_
            replica_number = numbers[name]
        writer.count(replica_number)
        writer.integer(counter)

    writer.count(len(numbers))
    for name in numbers:
        writer.text(name)
    writer.count(len(insertions))
    # The reader requires IDs in order of replica and then counter, which is the reverse of their fields.
    for insertion in sorted(insertions, key=lambda insertion: insertion.first[::-1]):
        write_id(insertion.first)
        write_id(insertion.after)
        writer.text(insertion.text)
    ranges: list[list[CharacterId]] = []
    for counter, name in sorted(deleted, key=lambda id_: id_[::-1]):
        continues_range = bool(ranges) and ranges[-1][-1] == (counter - 1, name)
        if not continues_range:
            ranges.append([])
        ranges[-1].append((counter, name))
    writer.count(len(ranges))
    for range_ids in ranges:
        write_id(range_ids[0])
        writer.count(len(range_ids))


def read_operations(reader: Reader) -> list[Operation]:
    """Reads the operations that `write_state` wrote, in causal order. Raises MalformedState for invalid input.

    The state must end the input. It is validated completely before the ranges are expanded, because a few bytes can
    describe a million deleted characters.
    """
    names = list(reader.sorted_keys(reader.text))

    def read_key() -> tuple[int, int]:
        return reader.count(), reader.integer()

    def to_id(key: tuple[int, int]) -> CharacterId:
        replica_number, counter = key
        if not 1 <= replica_number <= len(names):
            raise MalformedState(f"the RGA refers to replica {replica_number}, but lists {len(names)} replicas")
        return counter, names[replica_number - 1]

    insertions: list[Insertion] = []
    previous_end = _DOCUMENT_START
    for key in reader.sorted_keys(read_key):
        if key < previous_end:
            raise MalformedState("two characters of the RGA have the same ID")
        after_key = read_key()
        first_id = to_id(key)
        after_id = None if after_key == _DOCUMENT_START else to_id(after_key)
        insertion = Insertion(first_id, after_id, reader.text())
        if not insertion.text:
            raise MalformedState("the RGA contains an empty insertion")
        insertions.append(insertion)
        replica_number, first = key
        previous_end = (replica_number, first + len(insertion.text))
    _check_character_limit([*insertions])
    ranges: list[tuple[str, range]] = []
    previous_end = _DOCUMENT_START
    for key in reader.sorted_keys(read_key):
        replica_number, _ = key
        first, name = to_id(key)
        count = reader.count()
        if key < previous_end or not count:
            raise MalformedState("a range of deleted RGA characters is empty or overlaps another")
        _check_id((first, name))
        _check_id((first + count - 1, name))
        ranges.append((name, range(first, first + count)))
        previous_end = (replica_number, first + count)
    if sum(len(counters) for _, counters in ranges) > CHARACTERS_MAX:
        raise MalformedState(f"the RGA operations delete more than {CHARACTERS_MAX} characters")
    reader.expect_end()
    deleted = tuple((counter, name) for name, counters in ranges for counter in counters)
    return [*sorted(insertions, key=lambda insertion: insertion.first), Deletion(deleted)]


def _check_size_limit(data: bytes | str) -> None:
    if len(data) > ENCODED_BYTES_MAX:
        raise MalformedState(f"the encoded RGA operations exceed {ENCODED_BYTES_MAX} bytes")


def _check_character_limit(operations: list[Operation]) -> None:
    if sum(len(operation.text) for operation in operations if isinstance(operation, Insertion)) > CHARACTERS_MAX:
        raise MalformedState(f"the RGA operations insert more than {CHARACTERS_MAX} characters")
    if sum(len(operation.characters) for operation in operations if isinstance(operation, Deletion)) > CHARACTERS_MAX:
        raise MalformedState(f"the RGA operations delete more than {CHARACTERS_MAX} characters")
