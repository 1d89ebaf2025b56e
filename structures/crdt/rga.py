"""A Replicated Growable Array (RGA): text that replicas edit independently and merge without conflicts.

Every character has a unique ID and records the character after which it was inserted. These references form a tree.
The document is the tree's preorder traversal, with siblings in descending ID order. A deleted character remains as a
tombstone, because a concurrent insertion may refer to it. Tombstones are never collected.

The state is a set of insertions and a set of deleted IDs, and both only grow. Operations can therefore arrive in any
order and more than once, and `merge` is commutative, associative and idempotent. A character whose predecessor has not
arrived is buffered, and is not part of the text until then.

Complexity, for n characters including tombstones, in blocks of at most B = 256:

- A local or remote edit of one character takes O(B + log n). A Fenwick tree over the blocks finds a position, and a
  dictionary finds an ID. Rebuilding the tree after a block split adds an amortized O(n / B²).
- A remote insertion also skips the k characters that were inserted concurrently at its position, in O(B + k / B).
- `text` takes O(n). `operations` and `to_bytes` take O(n log n). `merge`, `update` and `from_bytes`
  take O(n log n), plus one edit for each character that they add.
- Memory is O(n).

Source: Roh, Jeon, Kim and Lee, "Replicated abstract data types: Building blocks for collaborative applications"
(Journal of Parallel and Distributed Computing, 2011).
"""

from itertools import compress, islice
from typing import Self

from structures.crdt.encoding import Reader, Serializable, Writer
from structures.crdt.rga_operations import CharacterId, Deletion, Insertion, Operation, read_operations, write_state

BLOCK_CHARACTERS_MAX = 256


class _Character:
    __slots__ = ("after", "block", "id", "value")

    def __init__(self, id_: CharacterId, after: CharacterId | None, value: str) -> None:
        self.id = id_
        self.after = after
        self.value = value
        self.block: _Block | None = None
        """The block that contains the character, or None while the character is buffered and not yet in the text."""


class _Block:
    """Consecutive characters of the document. `visible[i]` is 0 if `characters[i]` is a tombstone, otherwise 1."""

    __slots__ = ("characters", "id_min", "number", "visible")

    def __init__(self, characters: list[_Character], visible: bytearray) -> None:
        self.characters = characters
        self.visible = visible
        self.number = 0
        self.id_min = min(character.id for character in characters)
        for character in characters:
            character.block = self


class RGA(Serializable):
    """A replicated text. Positions and lengths count Unicode code points.

        ann, bob = RGA(), RGA()
        bob.apply(ann.insert("ann", 0, "hello"))
        ann.delete(0)
        bob.insert("bob", 5, "!")
        assert ann.merge(bob).text == "ello!"

    Unlike the other CRDTs, an RGA is mutable, because a copy for each keystroke would take O(n).

    Each replica that inserts text needs its own name. A restarted replica may reuse its name only if it has restored
    all of its own insertions. Otherwise two characters get the same ID, and the replicas diverge.
    """

    TAG = b"RGAT"

    def __init__(self) -> None:
        self._clock = 0
        """The Lamport clock: the highest counter in any known character ID."""
        self._characters: dict[CharacterId, _Character] = {}
        self._deleted: set[CharacterId] = set()
        self._buffered: dict[CharacterId, list[_Character]] = {}
        """The characters whose predecessor has not arrived yet, keyed by the predecessor's ID."""
        self._head = _Character((0, ""), None, "")
        """A tombstone that precedes the first character."""
        self._blocks = [_Block([self._head], bytearray(1))]
        self._fenwick = [0, 0]
        """A Fenwick tree, indexed from 1, of the number of visible characters in each block."""
        self._length = 0
        self._recent_index = 0
        """The index in its block of the most recently used character. It avoids a search during sequential edits."""

    def __len__(self) -> int:
        return self._length

    def __eq__(self, other: object) -> bool:
        """Returns whether both replicas have applied the same operations."""
        return self.operations() == other.operations() if isinstance(other, RGA) else NotImplemented

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"<RGA {self.text!r}>"

    @property
    def text(self) -> str:
        return "".join(
            [character.value for block in self._blocks for character in compress(block.characters, block.visible)]
        )

    def insert(self, replica: str, position: int, text: str) -> Insertion:
        """Inserts `text` at `position` and returns the operation to send to the other replicas.

        Raises IndexError if `position` is outside the text, and ValueError if `text` has an unpaired surrogate or
        `replica` does not have 1 to 64 ASCII characters.
        """
        if not 0 <= position <= self._length:
            raise IndexError(f"position {position} is outside a text of {self._length} characters")
        after = self._id_at(position - 1) if position else None
        operation = Insertion((self._clock + 1, replica), after, text)
        self.apply(operation)
        return operation

    def delete(self, position: int, count: int = 1) -> Deletion:
        """Deletes `count` characters from `position` and returns the operation to send to the other replicas.

        Raises IndexError if the range is outside the text.
        """
        if not 0 <= position <= position + count <= self._length:
            raise IndexError(f"range {position}:{position + count} is outside a text of {self._length} characters")
        operation = Deletion(tuple(map(self._id_at, range(position, position + count))))
        self.apply(operation)
        return operation

    def apply(self, operation: Operation) -> None:
        """Applies an operation from any replica. Applying it again has no effect."""
        if isinstance(operation, Deletion):
            for id_ in operation.characters:
                self._delete(id_)
            return
        first, replica = operation.first
        after = operation.after
        for counter, value in enumerate(operation.text, first):
            id_ = (counter, replica)
            if id_ not in self._characters:
                self._add(_Character(id_, after, value))
            after = id_

    def merge(self, other: "RGA") -> "RGA":
        """Returns a new RGA with the operations of both. Neither is modified."""
        merged = RGA()
        merged.update(self)
        merged.update(other)
        return merged

    def update(self, other: "RGA") -> None:
        for id_ in sorted(other._characters.keys() - self._characters.keys()):
            character = other._characters[id_]
            self._add(_Character(id_, character.after, character.value))
        for id_ in other._deleted - self._deleted:
            self._delete(id_)

    def operations(self) -> list[Operation]:
        """Returns a canonical list of operations that recreates this state, including the buffered characters.

        Characters that one replica typed consecutively are combined into one insertion.
        """
        ids_by_replica = sorted((replica, counter) for counter, replica in self._characters)
        runs: list[list[_Character]] = []
        previous_id = None
        for replica, counter in ids_by_replica:
            character = self._characters[counter, replica]
            continues_run = character.after == previous_id == (counter - 1, replica)
            previous_id = character.id
            if continues_run:
                runs[-1].append(character)
            else:
                runs.append([character])
        runs.sort(key=lambda run: run[0].id)
        operations: list[Operation] = [
            Insertion(run[0].id, run[0].after, "".join([character.value for character in run])) for run in runs
        ]
        if self._deleted:
            operations.append(Deletion(tuple(sorted(self._deleted))))
        return operations

    def write(self, writer: Writer) -> None:
        write_state(writer, self.operations())

    @classmethod
    def read(cls, reader: Reader) -> Self:
        rga = cls()
        for operation in read_operations(reader):
            rga.apply(operation)
        return rga

    def _add(self, character: _Character) -> None:
        """Inserts a character and its buffered successors, or buffers it if its predecessor is not inserted yet."""
        self._characters[character.id] = character
        counter, _replica = character.id
        self._clock = max(self._clock, counter)
        predecessor = self._head
        if character.after is not None:
            known = self._characters.get(character.after)
            if known is None or known.block is None:
                self._buffered.setdefault(character.after, []).append(character)
                return
            predecessor = known
        ready = [(character, predecessor)]
        while ready:
            character, predecessor = ready.pop()
            self._integrate_character(character, predecessor)
            if successors := self._buffered.pop(character.id, None):
                ready += [(successor, character) for successor in successors]

    def _integrate_character(self, character: _Character, predecessor: _Character) -> None:
        """Inserts `character` before the first character after `predecessor` that has a lower ID.

        A character has a higher ID than its predecessor, so this skips exactly the subtrees of the higher siblings.
        """
        block = predecessor.block
        id_ = character.id
        assert block is not None
        index = self._index_in_block(block, predecessor) + 1
        while True:
            characters = block.characters
            if block.id_min > id_:
                index = len(characters)
            while index < len(characters) and characters[index].id > id_:
                index += 1
            if index < len(characters) or block is self._blocks[-1]:
                break
            block = self._blocks[block.number + 1]
            index = 0
        is_visible = id_ not in self._deleted
        characters.insert(index, character)
        block.visible.insert(index, is_visible)
        block.id_min = min(block.id_min, id_)
        character.block = block
        self._recent_index = index
        if is_visible:
            self._adjust_block_length(block, 1)
        if len(characters) > BLOCK_CHARACTERS_MAX:
            self._split_block(block)

    def _delete(self, id_: CharacterId) -> None:
        if id_ in self._deleted:
            return
        self._deleted.add(id_)
        character = self._characters.get(id_)
        if character is None or character.block is None:
            return
        block = character.block
        block.visible[self._index_in_block(block, character)] = 0
        self._adjust_block_length(block, -1)

    def _index_in_block(self, block: _Block, character: _Character) -> int:
        characters = block.characters
        index = self._recent_index
        if index < len(characters) and characters[index] is character:
            return index
        return characters.index(character)

    def _id_at(self, position: int) -> CharacterId:
        """Returns the ID of the visible character at `position`."""
        # Descend the Fenwick tree to the block, and reduce `position` to a position within that block.
        fenwick = self._fenwick
        number = 0
        size = len(fenwick)
        step = 1 << (size.bit_length() - 1)
        while step:
            if number + step < size and fenwick[number + step] <= position:
                number += step
                position -= fenwick[number]
            step >>= 1
        block = self._blocks[number]
        visible_indexes = compress(range(len(block.visible)), block.visible)
        self._recent_index = next(islice(visible_indexes, position, None))
        return block.characters[self._recent_index].id

    def _adjust_block_length(self, block: _Block, change: int) -> None:
        self._length += change
        fenwick = self._fenwick
        node = block.number + 1
        size = len(fenwick)
        while node < size:
            fenwick[node] += change
            node += node & -node

    def _split_block(self, block: _Block) -> None:
        """Replaces a block with its two halves, then renumbers the blocks and rebuilds the Fenwick tree."""
        lengths = self._fenwick
        for node in range(len(lengths) - 1, 0, -1):  # Converts the partial sums back to block lengths.
            parent = node + (node & -node)
            if parent < len(lengths):
                lengths[parent] -= lengths[node]
        middle = len(block.characters) // 2
        number = block.number
        halves = [
            _Block(block.characters[:middle], block.visible[:middle]),
            _Block(block.characters[middle:], block.visible[middle:]),
        ]
        self._blocks[number : number + 1] = halves
        lengths[number + 1 : number + 2] = [half.visible.count(1) for half in halves]
        for node, renumbered in enumerate(self._blocks, 1):
            renumbered.number = node - 1
            parent = node + (node & -node)
            if parent < len(lengths):
                lengths[parent] += lengths[node]
