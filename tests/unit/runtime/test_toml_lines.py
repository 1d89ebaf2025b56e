import tomllib

from runtime.toml_lines import key_lines

DOCUMENT = """\
# a = 1
text = '''
b = [
'''
when = 1979-05-27 07:32:00.5
[one."t.wo"]
list = [  # ]
  "a\\"]", 1.5,
  { name = 'x', inner = { deep = [1] } },
]
[[many]]
[[many]]
key = \"""a""b\"""\"
[many.sub]
last = 1
"""


def test_lines_of_keys_and_elements():
    tomllib.loads(DOCUMENT)
    table = ("one", "t.wo")
    assert key_lines(DOCUMENT) == key_lines(DOCUMENT.replace("\n", "\r\n"))
    assert key_lines(DOCUMENT) == {
        ("text",): 2,
        ("when",): 5,
        ("one",): 6,
        table: 6,
        (*table, "list"): 7,
        (*table, "list", 0): 8,
        (*table, "list", 1): 8,
        (*table, "list", 2): 9,
        (*table, "list", 2, "name"): 9,
        (*table, "list", 2, "inner"): 9,
        (*table, "list", 2, "inner", "deep"): 9,
        (*table, "list", 2, "inner", "deep", 0): 9,
        ("many",): 11,
        ("many", 0): 11,
        ("many", 1): 12,
        ("many", 1, "key"): 13,
        ("many", 1, "sub"): 14,
        ("many", 1, "sub", "last"): 15,
    }
