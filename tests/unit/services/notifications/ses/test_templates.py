"""Handlebars templates, their limits, and the stored resources."""

import json

import pytest

from services.notifications.mail.state import InboxState
from services.notifications.ses import state, templates
from tests.unit.services.notifications.ses.test_ses_api import ENVELOPE, Client, template

NESTED_LOOPS = "{{#each @root.a}}" * 6 + "{{/each}}" * 6


async def stored(client, data, **content):
    """Stores a template, and returns the content of a message that uses it."""
    await client.send("templates", TemplateName="stored", TemplateContent=content)
    return {"Template": {"TemplateName": "stored", "TemplateData": json.dumps(data)}}


@pytest.mark.parametrize("text", ["{{#if a}}a{{/if}}", "{{~#each a}}a{{/each}}", "{{^a}}a{{/a}}", "{{> a}}"])
async def test_an_inline_template_has_only_substitutions(text):
    client = Client()
    status, output = await client.send(**ENVELOPE, Content=template({"a": [1]}, Html=text))
    assert (status, client.stored) == (400, [])
    assert "only simple substitutions" in output["Message"]


async def test_blocks_and_inline_partials_are_rendered_without_escaping():
    client = Client()
    text = '{{#*inline "row"}}{{@index}}={{name}};{{/inline}}{{#each a}}{{> row}}{{/each}}{{#if b}}b{{else}}-{{/if}}'
    await client.send(
        **ENVELOPE, Content=await stored(client, {"a": [{"name": "<é>"}, {"name": 2}]}, Text=text + "{{log a}}")
    )
    assert client.last.get_content() == "0=<é>;1=2;-"


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ('{{#* inline "n"}}{{name}}{{#if last}} {{last}}{{/if}}{{/inline}}\nHello {{> n}}', "Hello Ann"),
        ('{{~#* inline "n"}}{{name}}{{/inline~}}\n Hello {{> n}}', "Hello Ann"),
        ('{{#* inline "n"}}\n{{name}}\n  {{/inline}}\n\n{{> n}}!', "\nAnn\n!"),
        (r'\{{#* inline "n"}}', '{{#* inline "n"}}'),
        ("{{#if items.length}}full{{else}}empty{{/if}} {{#if none.length}}full{{else}}empty{{/if}}", "full empty"),
        ("{{items.length}} {{@root.none.length}} {{#with items}}{{this.length}}{{/with}}", "1 0 1"),
        ("{{{items.length}}} {{~ box.length ~}} !", "17!"),
        ("{{#if box.size}}a{{else if box.length}}b{{/if}}{{#unless absent.length}}c{{/unless}}", "bc"),
        (r"items.length \{{items.length}}", "items.length {{items.length}}"),
        ("{{lookup items 0}}{{lookup items 1}}", "0"),
        ('{{#if (lookup items "length")}}full{{else}}empty{{/if}}', "full"),
        ("{{#if none}}a{{else  if none}}b{{else\nunless items}}c{{else}}d{{/if}}", "d"),
    ],
)
async def test_inline_partials_lengths_and_chained_conditions(text, expected):
    client = Client()
    data = {"name": "Ann", "items": [0], "none": [], "box": {"length": 7}}
    await client.send(**ENVELOPE, Content=await stored(client, data, Text=text))
    assert client.last.get_content() == expected


UNSUBSCRIBE = "{{amazonSESUnsubscribeUrl}}"


@pytest.mark.parametrize(
    "content",
    [
        template({}, Html=UNSUBSCRIBE),
        {"Template": {"TemplateName": "stored", "TemplateData": '{"a": 1}'}},
        {"Simple": {"Subject": {"Data": "s"}, "Body": {"Html": {"Data": UNSUBSCRIBE}}}},
        {"Simple": {"Subject": {"Data": "s"}, "Body": {"Text": {"Data": UNSUBSCRIBE}}}},
    ],
)
async def test_list_management_supplies_the_unsubscribe_url(content):
    client = Client()
    await stored(client, {}, Text="{{#if a}}" + UNSUBSCRIBE + "{{/if}}")
    await client.send(**ENVELOPE, Content=content, ListManagementOptions={"ContactListName": "news"})
    assert client.last.get_content() == "https://unsubscribe.invalid/"


async def test_a_backslash_escapes_a_placeholder():
    client = Client()
    await client.send(**ENVELOPE, Content=await stored(client, {"a": 1}, Text=r"\{{a}} {{a}}"))
    assert client.last.get_content() == "{{a}} 1"


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("{{a.__class__}}", "a.__class__ is not defined"),
        (UNSUBSCRIBE, "amazonSESUnsubscribeUrl is not defined"),
        ("{{#if a.size}}a{{/if}}", "the size of an array is not supported"),
        ("{{#if big.length}}a{{/if}}", "the length of a string is not supported"),
        ("{{b.length}}", "b.length is not defined"),
        ("{{#with a}}{{length}}{{/with}}", "length is not defined"),
        ("{{#if b}}b{{else with b}}c{{/if}}", "else with is not supported"),
        ("{{#if b}}b{{else if }}c{{/if}}", "else if needs a condition"),
        ("{{#each a}}", "unclosed block"),
        ("{{/}}", "cannot be rendered"),
        ('{{#*inline "p"}}{{> p}}{{/inline}}{{> p}}', "depth"),
        ("{{#each a}}{{@root.big}}{{/each}}", "at most 4194304 characters"),
        ("{{#each a}}{{#each @root.a}}{{@root.big}}{{/each}}{{/each}}", "256 MiB"),
    ],
)
async def test_an_invalid_or_excessive_template_is_rejected_with_its_cause(text, message):
    client = Client()
    status, output = await client.send(
        **ENVELOPE, Content=await stored(client, {"a": [0] * 60, "big": "x" * 100_000}, Text=text)
    )
    assert (status, client.stored) == (400, [])
    assert message in output["Message"]


@pytest.mark.slow
async def test_the_entries_of_a_request_share_one_time_limit(monkeypatch):
    monkeypatch.setattr(templates, "CPU_S_MAX", 1)
    client = Client()
    _, output = await client.send(
        "outbound-bulk-emails",
        FromEmailAddress="shop@example.test",
        DefaultContent=await stored(client, {"a": [0] * 100}, Text=NESTED_LOOPS),
        BulkEmailEntries=[{"Destination": ENVELOPE["Destination"]}] * 50,
    )
    assert all("1 s of CPU time" in each["Error"] for each in output["BulkEmailEntryResults"])


async def test_the_size_limit_counts_replacements_and_deletions_and_survives_a_restart(monkeypatch):
    monkeypatch.setattr(state, "RESOURCES_BYTES_MAX", 2 * state.RESOURCE_BYTES_MIN)
    client = Client()
    statuses = [(await client.send("templates", TemplateName=name, TemplateContent={}))[0] for name in "aabc"]
    assert statuses == [200, 400, 200, 400]
    await client.resources.put("template", "a", ["new", "", ""], "present")
    assert await client.resources.delete("template", "b")
    current = client.inbox.shard.state
    reopened = InboxState(current.engine)
    assert (reopened.resources, reopened.resource_bytes) == (current.resources, state.RESOURCE_BYTES_MIN)
    assert current.resource_bytes == reopened.resource_bytes
