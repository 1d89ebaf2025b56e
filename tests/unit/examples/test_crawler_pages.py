"""Tests of the crawler's decoding and text extraction."""

from http.client import HTTPMessage

import pytest

from examples.crawler.pages import PAGE_BYTES_MAX, Page, Response


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
def test_a_page_without_a_declared_charset_is_decoded(encoding):
    assert Response(200, HTTPMessage(), "<p>3 € café".encode(encoding)).text == "<p>3 € café"


def test_a_page_that_is_cut_within_a_character_stays_utf_8():
    assert set(Response(200, HTTPMessage(), ("€".encode() * PAGE_BYTES_MAX)[:PAGE_BYTES_MAX]).text) == {"€"}


def test_the_title_of_an_icon_is_not_part_of_the_page():
    page = Page("http://localhost/", "<title>Mars</title><svg><title>Menu</title></svg><svg/>rocky")
    assert (page.title, page.text) == ("Mars", "rocky")
