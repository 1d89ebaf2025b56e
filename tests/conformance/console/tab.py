"""Drives the console in a browser as a user does."""

import json

from tests.unit.orrery.console.browser import Browser
from tests.waiting import until

WITHIN_S = 60.0
TYPING_MS = 300
"""The longest delay with which a page applies a filter."""
MARKUP = "<img src=x><b>bold</b>"


class Tab:
    """A user's actions in one browser tab."""

    def __init__(self, session: Browser) -> None:
        self.session = session

    async def visit(self, url: str, width: int = 1280, height: int = 900) -> None:
        """Opens a URL, and waits until the page has stored the key in its fragment."""
        await self.session.evaluate("window.isOld = true")
        await self.session.open(url, width, height)
        await until(lambda: self.session.evaluate("!window.isOld && !location.hash"), within_s=WITHIN_S)

    async def reload(self) -> None:
        await self.visit(await self.session.evaluate("location.href"))

    async def texts(self, selector: str) -> list[str]:
        script = f"[...document.querySelectorAll({json.dumps(selector)})].map(each => each.textContent)"
        return list(await self.session.evaluate(script))

    async def expect(self, selector: str, *expected: str) -> None:
        """Waits until the selected elements have exactly these texts."""
        found: list[str] = []

        async def is_shown() -> bool:
            found[:] = await self.texts(selector)
            return found == list(expected)

        await until(is_shown, within_s=WITHIN_S)

    async def expect_text(self, selector: str, part: str) -> None:
        found: list[str] = []

        async def is_shown() -> bool:
            found[:] = await self.texts(selector)
            return any(part in text for text in found)

        await until(is_shown, within_s=WITHIN_S)

    async def click(self, selector: str, part: str) -> None:
        script = f"""[...document.querySelectorAll({json.dumps(selector)})]
            .find(each => each.ariaDisabled !== "true" && each.textContent.includes({json.dumps(part)}))
            ?.dispatchEvent(new MouseEvent("click", {{ bubbles: true, cancelable: true }})) !== undefined"""
        await until(lambda: self.session.evaluate(script), within_s=WITHIN_S)

    async def enter(self, name: str, value: str) -> None:
        """Sets a field of the open dialog, or else of the page, and waits until a filter has been applied.

        Otherwise the filter could reload a view during a later step. A browser runs timers in order.
        """
        script = f"""{{
            const control = document.querySelector("dialog[open] [name={name}]")
                ?? document.querySelector("#page [name={name}]");
            if (control) control.value = {json.dumps(value)};
            for (const kind of ["input", "change"]) control?.dispatchEvent(new Event(kind));
            const delay = control?.closest("dialog") ? 0 : {TYPING_MS};
            control !== null && new Promise(resolve => setTimeout(resolve, delay, true));
        }}"""
        await until(lambda: self.session.evaluate(script), within_s=WITHIN_S)

    async def submit(self, verb: str, **values: str) -> None:
        """Fills the dialog once it is open, and presses one of its buttons."""
        await self.expect_text("dialog[open] button", verb)
        for name, value in values.items():
            await self.enter(name, value)
        await self.click("dialog[open] button", verb)

    async def press(self, key: str) -> None:
        """Presses Enter, Escape, Tab or an arrow key."""
        code = {"Tab": 9, "Enter": 13, "Escape": 27, "ArrowUp": 38, "ArrowDown": 40}[key]
        text = "\r" if key == "Enter" else ""
        await self.session.call(
            "Input.dispatchKeyEvent", type="keyDown", key=key, windowsVirtualKeyCode=code, text=text
        )
        await self.session.call("Input.dispatchKeyEvent", type="keyUp", key=key, windowsVirtualKeyCode=code)

    async def assert_clean(self) -> None:
        """Asserts that no application text became markup, and that the browser reported no script or policy error.

        Failed requests are allowed, because they occur during elections and the pages retry them.
        """
        assert await self.texts("#page img:not(.value img), #page b:not(.bad), dialog :is(img, b)") == []
        assert [error for error in self.session.console_errors if '"source": "network"' not in error] == []
