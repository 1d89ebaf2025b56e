"""A dict-based reference model of an engine with the append operator."""


class Model:
    """Values and their expiry times, with a naive implementation of each engine operation."""

    def __init__(self, values: dict[bytes, tuple[bytes, int | None]] | None = None) -> None:
        self._values = dict(values or {})

    def copy(self) -> "Model":
        """Returns a copy of the model. O(n)."""
        return Model(self._values)

    def put(self, key: bytes, value: bytes, expires_ms: int | None = None) -> None:
        self._values[key] = (value, expires_ms)

    def delete(self, key: bytes) -> None:
        self._values.pop(key, None)

    def delete_range(self, low: bytes, high: bytes) -> None:
        for key in [key for key in self._values if low <= key < high]:
            del self._values[key]

    def merge(self, key: bytes, operand: bytes, now_ms: int) -> None:
        """Appends `operand` to the value, keeping the expiry time of an unexpired value."""
        value, expires_ms = self._values.get(key, (b"", None))
        if expires_ms is not None and expires_ms <= now_ms:
            value = b""
            expires_ms = None
        self._values[key] = (value + operand, expires_ms)

    def visible(self, now_ms: int) -> dict[bytes, bytes]:
        """Returns the unexpired keys and values. O(n)."""
        return {
            key: value for key, (value, expires_ms) in self._values.items() if expires_ms is None or expires_ms > now_ms
        }

    def get(self, key: bytes, now_ms: int) -> bytes | None:
        value, expires_ms = self._values.get(key, (None, None))
        return value if expires_ms is None or expires_ms > now_ms else None

    def keys(self) -> list[bytes]:
        """Returns all keys, including expired ones."""
        return list(self._values)
