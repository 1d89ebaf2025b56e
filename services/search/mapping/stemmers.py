"""English stemmers that tantivy lacks. Each expects a lowercase word."""

import re

_STEP_2 = {
    "ational": "ate", "tional": "tion", "enci": "ence", "anci": "ance", "izer": "ize", "bli": "ble", "alli": "al",
    "entli": "ent", "eli": "e", "ousli": "ous", "ization": "ize", "ation": "ate", "ator": "ate", "alism": "al",
    "iveness": "ive", "fulness": "ful", "ousness": "ous", "aliti": "al", "iviti": "ive", "biliti": "ble", "logi": "log",
}  # fmt: skip
_STEP_3 = {"icate": "ic", "ative": "", "alize": "al", "iciti": "ic", "ical": "ic", "ful": "", "ness": ""}
_STEP_4 = dict.fromkeys(
    (
        "al", "ance", "ence", "er", "ic", "able", "ible", "ant", "ement", "ment", "ent", "ion", "ou", "ism", "ate",
        "iti", "ous", "ive", "ize",
    ),
    "",
)  # fmt: skip
_STEPS = [(re.compile(f"(?:{'|'.join(step)})$"), step, n) for step, n in ((_STEP_2, 1), (_STEP_3, 1), (_STEP_4, 2))]
"""The suffixes of each step, their replacements, and the least measure of the stem."""
_SUFFIX_LENGTH_MAX = 7


def _shape(word: str) -> str:
    """Returns `v` for each vowel and `c` for each consonant. A `y` after a consonant is a vowel."""
    shape = [""]
    for letter in word:
        shape.append("v" if letter in "aeiou" or (letter == "y" and shape[-1] == "c") else "c")
    return "".join(shape)


def _measure(stem: str) -> int:
    return _shape(stem).count("vc")


def _ends_short(stem: str) -> bool:
    return _shape(stem).endswith("cvc") and stem[-1] not in "wxy"


def _without_tense(word: str) -> str:
    """Removes `-ed` or `-ing`, which is step 1b of Porter's algorithm."""
    if word.endswith("eed"):
        return word[:-1] if _measure(word[:-3]) else word
    stem = word[:-2] if word.endswith("ed") else word.removesuffix("ing")
    if stem == word or "v" not in (shape := _shape(stem)):
        return word
    if stem[-2:] == 2 * stem[-1] and shape[-1] == "c":
        return stem if stem[-1] in "lsz" else stem[:-1]
    return stem + "e" * (stem.endswith(("at", "bl", "iz")) or (_measure(stem) == 1 and _ends_short(stem)))


def porter(word: str) -> str:
    """Applies Martin Porter's algorithm of 1980, with the changes of his own implementations, as Lucene does."""
    if len(word) < 3:
        return word
    word = word[:-2] if word.endswith(("sses", "ies")) else word if word.endswith("ss") else word.removesuffix("s")
    word = _without_tense(word)
    if word.endswith("y") and "v" in _shape(word[:-1]):
        word = word[:-1] + "i"
    for suffixes, replacements, measure_min in _STEPS:
        if match := suffixes.search(word, max(0, len(word) - _SUFFIX_LENGTH_MAX)):
            stem = word[: match.start()]
            if _measure(stem) >= measure_min and (match[0] != "ion" or stem[-1] in "st"):
                word = stem + replacements[match[0]]
    if word.endswith("e") and _measure(word) > _ends_short(word[:-1]):
        word = word[:-1]
    return word[:-1] if word.endswith("ll") and _measure(word) > 1 else word


def minimal_english(word: str) -> str:
    """Removes the plural with the rules of Donna Harman's S-stemmer."""
    if len(word) < 3 or word[-1] != "s" or word[-2] in "us":
        return word
    if word.endswith("ies") and len(word) > 3 and word[-4] not in "ae":
        return word[:-3] + "y"
    return word if word.endswith(("ies", "aes", "oes", "ees")) else word[:-1]


def inflectional(word: str) -> str:
    """Removes the plural, `-ed` and `-ing`. It stands in for Krovetz's stemmer, which requires a dictionary."""
    if len(word) < 4 or not (word.isascii() and word.isalpha()):
        return word
    if word.endswith(("ies", "ied")):
        return word[:-3] + "y" if len(word) > 4 else word[:-1]
    if word.endswith(("sses", "xes", "ches", "shes", "zzes")):
        return word[:-2]
    if word.endswith("s") and not word.endswith(("ss", "us", "is")):
        word = word[:-1]
    if (stem := _without_tense(word)) == word or word.endswith(("eed", "thing")):
        return word
    if len(stem) == 2 and word[1] == word[2]:
        return word[:3]
    return stem + "e" * bool(_SILENT_E.search(stem[-4:]))


_SILENT_E = re.compile(
    r"(?:[cuv]|[^s]s|[^z]z|[adeir]g|[ae]ng|[bcdfgkpt]l|[^aeiou](?:[aiu]r|[iou]d|in|ib|ut|[iu]l|um|ak|ok)|(?:pl|gn|st|sc)or|[aeiou][^aeiou]at|[ls]et|uot)$"
)
"""The endings of stems that usually have lost an `e`."""
