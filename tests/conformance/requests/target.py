"""The input of a client call. Both Python environments import this module, so it needs only the standard library."""

from typing import NamedTuple

CANARY = "canary-7c1f93e2"
"""The value that clients send wherever a request has one. It must not reach the request log."""
TIMEOUT_S = 30


class Login(NamedTuple):
    """A user's credentials. All fields are empty for an anonymous client."""

    name: str = ""
    password: str = ""
    token: str = ""
    access_key_id: str = ""
    secret_access_key: str = ""


class Target(NamedTuple):
    """The only port that a call knows, and the user that it logs in as."""

    host: str
    port: int
    login: Login

    @property
    def address(self) -> str:
        return f"{self.host}:{self.port}"

    @property
    def url(self) -> str:
        return f"http://{self.address}"

    @property
    def headers(self) -> dict[str, str]:
        return {"authorization": f"Bearer {self.login.token}"} if self.login.token else {}
