from pathlib import Path

import pytest

from runtime.real.text_file import decode_text, read_text, to_utf8


async def test_a_file_is_read_up_to_a_size(tmp_path: Path) -> None:
    file = tmp_path / "routes.toml"
    file.write_text("a = 'ä'")
    assert await read_text(str(file), 8) == "a = 'ä'"
    with pytest.raises(ValueError, match="longer than 7 bytes"):
        await read_text(str(file), 7)
    with pytest.raises(FileNotFoundError):
        await read_text(str(tmp_path / "none"), 8)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be", "utf-32-le"])
@pytest.mark.parametrize("mark", ["", "\ufeff"])
def test_short_texts_are_decoded_exactly(encoding: str, mark: str) -> None:
    for text in ("", "a", "A=é", "A=~{ab~}", "P=+AGE-x", "T=\x1b[0m\n", "K=日本😀\r\n"):
        data = (mark + text).encode(encoding)
        assert decode_text(data, "file") == text
        assert to_utf8(data, "file") == text.encode()


@pytest.mark.parametrize(("data", "place"), [(b"a = 1\nb = '\xe4'", "file, line 2"), (b"PGDMP\0", "file: ")])
def test_an_error_names_the_file_and_a_script_keeps_its_bytes(data: bytes, place: str) -> None:
    with pytest.raises(ValueError, match=f"{place}.*UTF-8"):
        decode_text(data, "file")
    assert to_utf8(data, "file") == data
