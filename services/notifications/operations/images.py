"""Replaces mail catchers, and the emulators of only SNS or SES."""

import re
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from cluster.spec import AWS_SHARED_REGIONS
from plugin.images.commands import option, simple_commands
from plugin.images.container import Container
from plugin.images.replacement import NotReplaceable, Replacement
from plugin.images.support import Image, ImageSupport

MESSAGES_MAX = 20_000
"""The highest value of `mail.messages_max`."""
PRIVILEGED_PORTS = range(1024)
_RELAY_SETTING = re.compile(r"RELAY|OUTGOING|MP_SMTP_FORWARD", re.IGNORECASE)
_ACCEPTS_ANY_LOGIN = ("MP_SMTP_AUTH_ACCEPT_ANY", "MP_SMTP_AUTH_ALLOW_INSECURE")
_MAILPIT_AUTH_OPTION = re.compile(r"--smtp-auth-accept-any(?:=true|=1)?|--smtp-auth-file(?:=.+)?")
_MAILPIT_FEATURES = re.compile(
    r"MP_(?:(?:SMTP|UI)_(?:REQUIRE_)?(?:START)?TLS\w*|WEBROOT|WEBHOOK_URL|TAG\w*|ENABLE_CHAOS|CHAOS_TRIGGERS|MAX_AGE)"
)
"""The variables of Mailpit that change what clients observe, and are not converted."""


class Listener(NamedTuple):
    """A port of a mail catcher."""

    defaults: Sequence[int]
    """The port in the current image, and then in older or unofficial ones."""
    variable: str = ""
    options: Sequence[str] = ()

    def find_port(self, container: Container, *, is_old: bool) -> int:
        """Returns the configured port in the container, or else the default that it publishes."""
        words = _command_words(container)
        addresses = [option(words, name) for name in self.options]
        addresses.append(container.environment.get(self.variable, ""))
        for address in addresses:
            _, _, port = address.rpartition(":")
            if re.fullmatch(r"[0-9]{1,5}", port):
                return int(port)
        for _, container_port in container.ports:
            if container_port in self.defaults:
                return container_port
        return self.defaults[-1] if is_old else self.defaults[0]


@dataclass(frozen=True, slots=True)
class MailCatcher:
    """An SMTP server that stores mail and serves it over HTTP."""

    name: str
    smtp: Listener
    http: Listener
    old_images: str = "(?!)"
    """A pattern for the images that have the older ports. The default never matches."""
    offers_auth: Callable[[Container], bool] = lambda _: True
    is_api_served: bool = False

    def __call__(self, container: Container) -> Replacement:
        """Returns the replacement of a container that runs this server."""
        is_old = re.search(self.old_images, container.image) is not None
        smtp = self.smtp.find_port(container, is_old=is_old)
        http = self.http.find_port(container, is_old=is_old)
        result = Replacement(["mail"], {"smtp": container.published(smtp)}, {"smtp": smtp}, reports_command=True)
        web_ports = [port for port in container.published(http) if port not in PRIVILEGED_PORTS]
        is_port_needed = self.is_api_served and http not in PRIVILEGED_PORTS  # Other containers may call the API.
        if web_ports or is_port_needed or self is MAILPIT:
            result.ports["mail"] = web_ports
            result.container_ports["mail"] = http
        if not self.offers_auth(container):
            result.settings["notifications.mail.offers_auth"] = False
        if self is MAILPIT:
            _convert_mailpit(container, result)
        if self is MAILHOG:
            result.settings["notifications.mail.lists_as_mailhog"] = True
        if not self.is_api_served:
            result.notes.append(f"{self.name}'s HTTP API is not served, so tests that read mail need Mailpit's API")
        result.notes += _describe_differences(container, result, self.name)
        return result


def _command_words(container: Container) -> list[str]:
    return [word for command in simple_commands(container, "server") for word in command]


def _mailpit_offers_auth(container: Container) -> bool:
    environment = container.environment
    accepts_any = environment.get("MP_SMTP_AUTH_ACCEPT_ANY", "").lower() in ("1", "true", "yes")
    has_passwords = bool(environment.get("MP_SMTP_AUTH") or environment.get("MP_SMTP_AUTH_FILE"))
    has_option = any(map(_MAILPIT_AUTH_OPTION.fullmatch, _command_words(container)))
    return accepts_any or has_passwords or has_option


def _maildev_offers_auth(container: Container) -> bool:
    words = _command_words(container)
    user = option(words, "--incoming-user") or container.environment.get("MAILDEV_INCOMING_USER")
    password = option(words, "--incoming-pass") or container.environment.get("MAILDEV_INCOMING_PASS")
    return bool(user and password)


MAILPIT = MailCatcher(
    "Mailpit",
    Listener([1025], "MP_SMTP_BIND_ADDR", ["--smtp", "-s"]),
    Listener([8025], "MP_UI_BIND_ADDR", ["--listen", "-l"]),
    offers_auth=_mailpit_offers_auth,
    is_api_served=True,
)
MAILHOG = MailCatcher(
    "MailHog",
    Listener([1025], "MH_SMTP_BIND_ADDR", ["-smtp-bind-addr"]),
    Listener([8025], "MH_API_BIND_ADDR", ["-api-bind-addr"]),
    is_api_served=True,
)
_MAIL_CATCHERS: dict[str, Callable[[Container], Replacement]] = {
    "mailpit": MAILPIT,
    "mailhog": MAILHOG,
    "maildev": MailCatcher(
        "MailDev",
        Listener([1025, 25], "MAILDEV_SMTP_PORT", ["--smtp", "-s"]),
        Listener([1080, 80], "MAILDEV_WEB_PORT", ["--web", "-w"]),
        r"djfarrelly/|minidocks/|maildev:[01]\.",
        offers_auth=_maildev_offers_auth,
        is_api_served=True,
    ),
    "mailcatcher": MailCatcher(
        "MailCatcher",
        Listener([1025, 25], "", ["--smtp-port"]),
        Listener([1080, 80], "", ["--http-port"]),
        offers_auth=lambda _: False,
    ),
    "smtp4dev": MailCatcher("smtp4dev", Listener([25], "ServerOptions__Port", ["--smtpport"]), Listener([80])),
    "inbucket": MailCatcher("Inbucket", Listener([2500], "INBUCKET_SMTP_ADDR"), Listener([9000], "INBUCKET_WEB_ADDR")),
}
"""The mail catchers, by the names of their images."""


def _convert_mailpit(container: Container, into: Replacement) -> None:
    into.converted += _ACCEPTS_ANY_LOGIN
    words = _command_words(container)
    limit = option(words, "--max") or container.environment.get("MP_MAX_MESSAGES", "")
    if re.fullmatch(r"[0-9]{1,9}", limit):
        messages_max = int(limit)
        if not 0 < messages_max <= MESSAGES_MAX:
            messages_max = MESSAGES_MAX
            into.notes.append(f"the inbox keeps at most {MESSAGES_MAX:,} messages")
        into.settings["notifications.mail.messages_max"] = messages_max
    # An option such as `--max-age` is recognized by its equivalent variable, `MP_MAX_AGE`.
    variable_by_name = {name: name for name in container.environment}
    for word in words:
        if word.startswith("--"):
            name, _, _ = word.partition("=")
            variable_by_name[name] = "MP_" + name.removeprefix("--").upper().replace("-", "_")
    unconverted = [name for name, variable in variable_by_name.items() if _MAILPIT_FEATURES.fullmatch(variable)]
    if unconverted:
        into.notes.append(f"not converted: {', '.join(unconverted)}")


def _describe_differences(container: Container, part: Replacement, name: str) -> Iterator[str]:
    yield f"Orrery's console replaces {name}'s user interface"
    options = (word for word in container.command if word.startswith("-"))
    if any(map(_RELAY_SETTING.search, (*container.environment, *options))):
        yield "Orrery never relays mail"
    served = {port for ports in part.ports.values() for port in ports}
    unserved = [str(host_port) for host_port, _ in container.ports if host_port not in served]
    if served and unserved:
        yield f"these published ports are not served: {', '.join(unserved[:8])}"
    port = min([*part.ports["smtp"], part.container_ports["smtp"]])
    if port in PRIVILEGED_PORTS:
        yield f"only root may be able to listen on port {port}; if `ports` has it, use 1025 there and in the clients"


def _replace_sns_emulator(container: Container) -> Replacement:
    """Returns the replacement of GoAWS or of s12v/sns. Raises NotReplaceable."""
    if "goaws" in container.image:
        services = ["sns", "sqs"]
        port = 4100
        note = "its configuration file is not read; list its queues and SNS topics in [create]"
    elif "s12v/" in container.image:
        services = ["sns"]
        port = 9911
        note = (
            "its db.json is not read, and subscriptions need AWS's endpoints, such as a queue's ARN, not Camel's URIs"
        )
    else:
        raise NotReplaceable("of the images with this name, only s12v/sns is known")
    notes = [note, "ARNs and queue URLs have the account 000000000000"]
    result = Replacement(services, {"sns": container.published(port)}, {"sns": port}, notes=notes)
    result.settings[AWS_SHARED_REGIONS] = True
    return result


def _replace_ses_emulator(port: int, container: Container) -> Replacement:
    """Returns the replacement of an emulator that serves SES and shows the mail on one port."""
    note = "its own pages and API for reading mail are not served; Orrery has its console and Mailpit's API"
    return Replacement(["ses"], {"ses": container.published(port)}, {"ses": port}, notes=[note])


IMAGES = ImageSupport(
    servers=(
        *(Image(name, catcher, is_sink=True) for name, catcher in _MAIL_CATCHERS.items()),
        Image("goaws|sns", _replace_sns_emulator, job_kind="aws"),
        Image("local-ses", partial(_replace_ses_emulator, 8282)),
        Image("aws-ses-v2-local", partial(_replace_ses_emulator, 8005)),
    ),
    similar_images={"mail": "mailslurper|greenmail.*|papercut.*|mailcrab|mailtrap|fake-?smtp.*|smtp"},
    resource_kinds={"sns": ("sns_topics", "queues")},  # SNS needs the broker.
    login_variables={"SMTP_HOST": "SMTP_(PORT|USER|USERNAME|PASS|PASSWORD)"},
    first_port_hosts=r"(?:\w*_)?(?:SMTP|E?MAIL)_[A-Z]++",
)
