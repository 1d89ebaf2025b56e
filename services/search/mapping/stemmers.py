"""English stemmers that tantivy lacks. Each expects a lowercase word."""

import re

# The suffixes of steps 2 to 4 of Porter's algorithm, with their replacements.
_STEP_2 = {
    "ational": "ate", "tional": "tion", "enci": "ence", "anci": "ance", "izer": "ize", "bli": "ble", "alli": "al",
    "entli": "ent", "eli": "e", "ousli": "ous", "ization": "ize", "ation": "ate", "ator": "ate", "alism": "al",
    "iveness": "ive", "fulness": "ful", "ousness": "ous", "aliti": "al", "iviti": "ive", "biliti": "ble", "logi": "log",
}  # fmt: skip
_STEP_3 = {"icate": "ic", "ative": "", "alize": "al", "iciti": "ic", "ical": "ic", "ful": "", "ness": ""}
_STEP_4 = {
    "al": "", "ance": "", "ence": "", "er": "", "ic": "", "able": "", "ible": "", "ant": "", "ement": "", "ment": "",
    "ent": "", "ion": "", "ou": "", "ism": "", "ate": "", "iti": "", "ous": "", "ive": "", "ize": "",
}  # fmt: skip
_SUFFIX_LENGTHS = sorted({len(suffix) for suffix in _STEP_2 | _STEP_3 | _STEP_4}, reverse=True)
_SILENT_E = re.compile(
    r"(?:[cuv]|[^s]s|[^z]z|[adeir]g|[ae]ng|[bcdfgkpt]l"
    r"|[^aeiou](?:[aiu]r|[iou]d|in|ib|ut|[iu]l|um|ak|ok)"
    r"|(?:pl|gn|st|sc)or|[aeiou][^aeiou]at|[ls]et|uot)$"
)
"""The endings, of up to four letters, of stems that usually have lost an `e`."""


def _shape(word: str) -> str:
    """Returns `v` for each vowel and `c` for each consonant. A `y` after a consonant is a vowel."""
    shape = []
    previous = ""
    for letter in word:
        is_vowel = letter in "aeiou" or (letter == "y" and previous == "c")
        previous = "v" if is_vowel else "c"
        shape.append(previous)
    return "".join(shape)


def _measure(stem: str) -> int:
    """Returns Porter's measure, which is the number of times that a consonant follows a vowel."""
    return _shape(stem).count("vc")


def _has_vowel(stem: str) -> bool:
    return "v" in _shape(stem)


def _ends_with_short_syllable(stem: str) -> bool:
    return _shape(stem).endswith("cvc") and not stem.endswith(("w", "x", "y"))


def _without_plural(word: str) -> str:
    """Removes `-s` or `-es`, which is step 1a of Porter's algorithm."""
    if word.endswith(("sses", "ies")):
        return word.removesuffix("es")
    if word.endswith("ss"):
        return word
    return word.removesuffix("s")


def _without_tense(word: str) -> str:
    """Removes `-ed` or `-ing`, which is step 1b of Porter's algorithm."""
    if word.endswith("eed"):
        return word[:-1] if _measure(word.removesuffix("eed")) > 0 else word
    suffix = "ed" if word.endswith("ed") else "ing"
    stem = word.removesuffix(suffix)
    if stem == word or not _has_vowel(stem):
        return word
    ends_with_double_consonant = stem.endswith(2 * stem[-1]) and _shape(stem).endswith("c")
    if ends_with_double_consonant:
        return stem if stem.endswith(("l", "s", "z")) else stem[:-1]
    if stem.endswith(("at", "bl", "iz")):
        return stem + "e"
    if _measure(stem) == 1 and _ends_with_short_syllable(stem):
        return stem + "e"
    return stem


def _replace_suffix(word: str, replacements: dict[str, str], measure_min: int) -> str:
    """Replaces the longest of the listed suffixes, if the stem before it has at least the given measure."""
    for length in _SUFFIX_LENGTHS:
        suffix = word[-length:]
        if suffix in replacements:
            break
    else:
        return word
    stem = word.removesuffix(suffix)
    if _measure(stem) < measure_min:
        return word
    if suffix == "ion" and not stem.endswith(("s", "t")):
        return word
    return stem + replacements[suffix]


def _without_final_letter(word: str) -> str:
    """Removes a final `e` or the second `l` of `ll`, which is step 5 of Porter's algorithm."""
    if word.endswith("e"):
        measure_min = 2 if _ends_with_short_syllable(word[:-1]) else 1
        if _measure(word) >= measure_min:
            word = word[:-1]
    if word.endswith("ll") and _measure(word) > 1:
        word = word[:-1]
    return word


def porter(word: str) -> str:
    """Applies Martin Porter's algorithm of 1980, with the changes of his own implementations, as Lucene does."""
    if len(word) < 3:
        return word
    word = _without_plural(word)
    word = _without_tense(word)
    if word.endswith("y") and _has_vowel(word[:-1]):
        word = word[:-1] + "i"
    word = _replace_suffix(word, _STEP_2, measure_min=1)
    word = _replace_suffix(word, _STEP_3, measure_min=1)
    word = _replace_suffix(word, _STEP_4, measure_min=2)
    return _without_final_letter(word)


def minimal_english(word: str) -> str:
    """Removes the plural with the rules of Donna Harman's S-stemmer."""
    if len(word) < 3 or not word.endswith("s") or word.endswith(("us", "ss")):
        return word
    if len(word) > 3 and word.endswith("ies") and not word.endswith(("aies", "eies")):
        return word.removesuffix("ies") + "y"
    if word.endswith(("ies", "aes", "oes", "ees")):
        return word
    return word[:-1]


def inflectional(word: str) -> str:
    """Removes the plural, `-ed` and `-ing`. It stands in for Krovetz's stemmer, which requires a dictionary."""
    if len(word) < 4 or not word.isascii() or not word.isalpha():
        return word
    if word.endswith(("ies", "ied")):
        if len(word) == 4:  # As in `ties`.
            return word[:-1]
        return word[:-3] + "y"
    if word.endswith(("sses", "xes", "ches", "shes", "zzes")):
        return word.removesuffix("es")
    if not word.endswith(("ss", "us", "is")):
        word = word.removesuffix("s")
    stem = _without_tense(word)
    if stem == word or word.endswith(("eed", "thing")):
        return word
    if len(stem) == 2 and word[1] == word[2]:  # As in `added`.
        return word[:3]
    if _SILENT_E.search(stem[-4:]):
        return stem + "e"
    return stem
