# ruff: noqa: RUF001
"""Tells whether a text that was read as Windows-1252 was saved so.

Nothing in a file names its code page. In other code pages the same bytes are other letters, so they soon stand where no
language of Western Europe has them. Such places are listed here; all other letters and signs are accepted.
"""

import re

_LETTER = "[A-Za-zÀ-ÖØ-öø-ÿœŒ]"
_FIRST, _LAST = f"(?<!{_LETTER})", f"(?!{_LETTER})"
_ACCENTED = "[À-ÖØ-öø-ÿ]"
_VOWEL = "[aeiouyáéíóú]"

_FOREIGN_PATTERNS = (
    # Characters that these languages do not use, and bytes that Windows-1252 does not have.
    "[ƒˆ˜¤¦¨¬¯¸¶¢ÐðÞþÝýÿŸŠšŽž\udc80-\udcff]",
    # Other alphabets give words without English letters, and capitals in any place.
    f"{_FIRST}(?!(?:[àÀéåÅØøöÖóô]|[èÈÉ](?= )|ÅÅ(?:ÅÅ)?|[ÄÖÜäöüß]{{6,}}){_LAST}){_ACCENTED}++(?![A-Za-zœ])",
    f"{_ACCENTED}{{4}}(?<![ÄÖÜäöüß]{{4}})|(?<=[a-zà-öø-ÿ])[À-ÏÑ-ÖÙ-Ü]|Ã(?![OES])|Â(?![A-Za-z])|(?<=[A-Z]{{2}})[à-öø-ü][A-Z]",
    # Letters that are others in Central Europe, the Baltic states and Turkey.
    f"(?i:è(?:{_VOWEL}|[kj]|n[íéá]|(?![qg]u)[a-z][aiouí])|(?<=[aey])è(?![dmtr])|(?<=[a-z][a-eg-np-z])è{_LAST})",
    f"(?i:ì(?:{_LETTER}|(?<![sdl]ì))|ò{_VOWEL}|(?<=[aeáéí])ò|ù(?:{_LETTER}|(?<![oi]ù)(?<!menù)(?<!rtù)))",
    f"(?i:õ(?!e[sm]?\\b)|ã(?![oe]|s\\b)(?<![hç]ã)(?<!ecrã)|ç(?![aouáãõâ])|ñ(?!{_VOWEL})|à(?:{_VOWEL}|{_LAST}(?<=[mnksv]à)))",
    f"(?i:ø[aiíáé]|(?<=[áíé])ø|(?<=[av])øe|øe(?![rnt]?\\b|r?ne\\b)|(?<=[a-zá-í]{{2}}[a-ik-qt-zá-í])ø{_LAST})",
    f"(?i:æ[aeiu]|(?<=[aeioy])æ|(?<=u)æ(?!r)|(?<=[a-z]{{3}})(?<!tr)æ{_LAST}|œ(?![ui])(?<=[a-z]œ)|œ(?![uidns])|(?<![aeiou])ï)",
    f"(?i:ê(?![tmvl]|n[cei]|ch|s\\b|{_LAST}(?<=[cu]ê))|(?<=[iz])ê(?!nc)|(?<![aeiouy])ë|î(?![tnlmc])|â(?![a-ce-gilmnpt]))",
    "(?i:(?<![osmdrlf])û|û(?![trlmcn])(?<!dû)|(?<=[vz])î)",
    f"{_FIRST}(?:[áÁ][vkjd]|(?![ÖØÉ]l|[ÄÅ]r|Åt|[ÄÉ]n|Às)[À-ÖØ-Ü][a-z]{_LAST})",
    # On DOS, these are ß, µ, ° and Á.
    f"(?<=[aA])á|(?<=[ouOU]|(?<=e)i|(?<=i)e)(?<![cCsSgGqQdtn]u)á(?=[est]|{_LAST})",
    f"{_FIRST}(?:æ(?:[a-zA-Z]{_LAST}|mol)|ø[CFK]{_LAST})|µrea|(?<=[A-Z])µ[A-Z]{{2}}",
    # Signs are letters in other code pages, so they stand in words, or next to accents.
    f"(?<={_LETTER})(?:[•™©®³…€]{_LETTER}|[‚†‡‰¡£¥§¿¼½¾]|¹(?<!m¹))|[‚†‡‰•™£¥§©®¹³¼½¾…€](?:[a-z]{{2}}|{_ACCENTED})|¹[a-z]",
    "[±²µ·×÷][À-ÄÆ-ÖÙ-öù-ÿ]|(?<=[À-ÄÆ-ÖÙ-öù-ÿ])[±²³°µ¹º×÷]",
    f"(?<=[a-z]{{3}})(?<!inch)(?<!xel)³|[ºª][a-z]{{2}}|(?<=[a-z]{{3}})[ºª±]{_LETTER}|(?<=[A-Za-z])\xa0(?=[a-z ])",
    f"(?<={_LETTER})(?:[–—][a-z]{{0,2}}\\b(?<![–—])|—{_LAST}|(?<=\\b[a-z])[–—])",
    f"(?i:(?<=[a-z]{{2}})(?<!qu)(?<!ll)(?<!un)(?<!rd)’(?!(?:[stmd]|ll|re|ve)\\b){_LETTER})",
    "’(?![stmd]\\b|ll|re|ve|[hy])[b-df-hj-np-tv-z]|(?<=it)…",
    # Signs that come in pairs. After a number, they are inches.
    "[„“”«»‘¿¡‹›](?<!\\d[”“])",
)
_FOREIGN = f"(?=[^\\0-\\x7f])(?:{'|'.join(_FOREIGN_PATTERNS)})"
_QUOTED = rf"{_FIRST}[„“”«»‘‚‹›¿¡]([^„“”«»‘‹›¿¡]{{1,300}}?)[“”«»’‘‹›?!]{_LAST}"


def first_foreign_index(text: str) -> int | None:
    """The position of the first character that speaks for another code page; None: there is none."""
    found = re.search(_FOREIGN, re.sub(_QUOTED, r'"\1"', text))
    return found.start() if found else None
