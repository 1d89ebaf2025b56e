import pytest
from hypothesis import given
from hypothesis import strategies as st

from services.objects.api.s3.form import FIELDS_BYTES_MAX, MultipartForm
from services.objects.errors import ErrorCode, S3Error
from tests.unit.mutations import mutations_of


class ChunkedBody:
    """A request body that arrives in chunks of `size` bytes."""

    def __init__(self, body: bytes, size: int) -> None:
        self.body = body
        self.size = size

    async def read(self, size_max: int) -> bytes:
        piece = self.body[: self.size]
        self.body = self.body[self.size :]
        return piece


def part(name: str, value: bytes, file_name: str = "") -> bytes:
    end = f'; filename="{file_name}"' if file_name else ""
    return f'--edge\r\nContent-Disposition: form-data; name="{name}"{end}\r\n\r\n'.encode() + value + b"\r\n"


async def read(form: MultipartForm, size: int) -> bytes:
    data = b""
    buffer = memoryview(bytearray(size))
    while filled := await form.read_into(buffer):
        data += buffer[:filled]
        if filled < size:
            break
    return data


# Data that often resembles the multipart boundary.
DATA = st.lists(st.sampled_from([b"\r\n", b"--", b"edge", b"\r\n--edg", b"x", b"\r"]), max_size=12).map(b"".join)


@given(
    st.dictionaries(st.text("abc", min_size=1), DATA.filter(lambda data: b"\r\n--edge" not in data), max_size=3),
    DATA.filter(lambda data: b"\r\n--edge" not in data),
    st.integers(1, 50),
    st.integers(1, 50),
)
async def test_form_fields_and_file_round_trip(fields: dict[str, bytes], data: bytes, piece: int, buffer: int) -> None:
    body = b"".join(part(name, value) for name, value in fields.items()) + part("file", data, "a.txt")
    form = MultipartForm(
        ChunkedBody(body + part("late", b"x") + b"--edge--\r\n", piece).read, "multipart/form-data; boundary=edge"
    )
    assert await form.read_fields() == {name: value.decode() for name, value in fields.items()}
    assert form.file_name == "a.txt"
    assert await read(form, buffer) == data


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"hello",
        part("key", b"a") + b"--edge--\r\n",
        part("key", b"a" * FIELDS_BYTES_MAX) + part("file", b""),
        part("key", b"\xff") + part("file", b""),
    ],
)
async def test_a_form_without_a_file_is_malformed(body: bytes) -> None:
    with pytest.raises(S3Error) as raised:
        await MultipartForm(
            ChunkedBody(body, 1000).read, 'multipart/form-data; charset=utf-8; boundary="edge"'
        ).read_fields()
    assert raised.value.code is ErrorCode.MALFORMED_POST_REQUEST


async def test_truncated_file_raises_incomplete_body() -> None:
    form = MultipartForm(ChunkedBody(part("file", b"abc")[:-2], 1000).read, "multipart/form-data; boundary=edge")
    await form.read_fields()
    with pytest.raises(S3Error) as raised:
        await read(form, 100)
    assert raised.value.code is ErrorCode.INCOMPLETE_BODY


def test_non_multipart_body_is_rejected() -> None:
    with pytest.raises(S3Error):
        MultipartForm(ChunkedBody(b"", 1).read, "text/plain")


@given(mutations_of(part("key", b"a") + part("file", b"data", "a.txt") + b"--edge--\r\n"), st.integers(1, 99))
async def test_mutated_form_is_parsed_or_rejected(body: bytes, piece: int) -> None:
    form = MultipartForm(ChunkedBody(body, piece).read, "multipart/form-data; boundary=edge")
    try:
        await form.read_fields()
        assert await form.read_into(memoryview(bytearray(len(body)))) < len(body)
    except S3Error:
        pass
