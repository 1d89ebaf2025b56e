"""`orrery init` with mail catchers and the emulators of SNS and SES."""

import pytest

from tests.unit.orrery.init.compose_files import convert, write
from tests.unit.orrery.init.conftest import working_directory  # noqa: F401 - a fixture


@pytest.mark.parametrize(
    ("container", "ports", "note"),
    [
        ("image: axllent/mailpit, ports: [1025:1025, 8025:8025]", "standard", "console replaces Mailpit's"),
        ("image: axllent/mailpit, ports: [26:2525], command: --smtp 0.0.0.0:2525", {"smtp": 26}, "on port 26;"),
        ("image: axllent/mailpit, environment: {MP_UI_BIND_ADDR: ':8030', MP_WEBROOT: a}", {"mail": 8030}, "WEBROOT"),
        ("image: mailhog/mailhog, ports: [1026:1025, 1080:8025]", {"smtp": 1026, "mail": 1080}, "replaces MailHog's"),
        ("image: maildev/maildev, environment: [MAILDEV_OUTGOING_HOST=a]", {"mail": 1080}, "never relays"),
        ("image: maildev/maildev, ports: [2525:25, 1080:80]", {"smtp": 2525, "mail": 1080}, "replaces MailDev's"),
        ("image: maildev/maildev:1.1.0", {"smtp": 25}, "on port 25;"),
        ("image: dockage/mailcatcher:0.9, ports: [1080:1080]", {"mail": 1080}, "MailCatcher's HTTP API"),
        ("image: rnwood/smtp4dev, ports: [2525:25, 80:80, 1143:143]", {"smtp": 2525}, "not served: 80, 1143"),
        ("image: inbucket/inbucket, ports: [2500:2500, 9000:9000]", {"smtp": 2500, "mail": 9000}, "Inbucket's HTTP"),
    ],
)
def test_mail_catchers(container, ports, note, capsys):
    project = convert(f"services: {{mail: {{{container}}}}}")
    assert (project["services"], project["ports"]) == (["mail"], ports)
    assert note in capsys.readouterr().out


def test_a_variable_with_a_privileged_port_follows_the_cluster():
    project = convert("""
    services:
      mail: {image: "maildev/maildev:1.1.0", ports: ["1025:25"]}
      app: {build: ., environment: {MAIL_HOST: mail, MAIL_PORT: 25}}
    """)
    assert project["env"]["MAIL_PORT"] == "${ORRERY_SMTP_PORT}"
    assert project["ports"] == "standard"


@pytest.mark.parametrize(
    ("container", "offers_auth"),
    [
        ("image: maildev/maildev:2.0.5", False),
        ("image: maildev/maildev, environment: {MAILDEV_INCOMING_USER: a, MAILDEV_INCOMING_PASS: ''}", False),
        ("image: maildev/maildev, environment: {MAILDEV_INCOMING_USER: a}, command: --incoming-pass b", True),
        ("image: axllent/mailpit", False),
        ("image: axllent/mailpit, environment: {MP_SMTP_AUTH_ACCEPT_ANY: 0}", False),
        ("image: axllent/mailpit, environment: {MP_SMTP_AUTH: 'a:b'}", True),
        ("image: axllent/mailpit, command: --smtp-auth-accept-any", True),
        ("image: dockage/mailcatcher", False),
        ("image: mailhog/mailhog", True),
    ],
)
def test_auth_is_offered_if_the_catcher_offers_it(container, offers_auth):
    project = convert(f"services: {{mail: {{{container}}}}}")
    assert project.get("settings", {}).get("notifications.mail.offers_auth", True) is offers_auth


def test_mailhog_keeps_its_list_of_messages():
    project = convert("services: {mail: {image: mailhog/mailhog}}")
    assert project["settings"] == {"notifications.mail.lists_as_mailhog": True}


def test_an_application_gets_the_addresses_of_its_mailpit(capsys):
    project = convert("""
        services:
          mailpit:
            image: axllent/mailpit:v1.21
            ports: [8026:8025]
            environment: {MP_MAX_MESSAGES: 100, MP_SMTP_AUTH_ACCEPT_ANY: 1}
          web:
            build: .
            environment: {EMAIL_HOST: mailpit, EMAIL_PORT: 1025, INBOX: "http://mailpit:8025/api"}
    """)
    assert project["env"] == {
        "EMAIL_HOST": "${ORRERY_HOST}",
        "EMAIL_PORT": "${ORRERY_SMTP_PORT}",
        "INBOX": "http://${ORRERY_HOST}:${ORRERY_MAIL_PORT}/api",
    }
    assert project["settings"] == {"notifications.mail.messages_max": 100}
    assert "authentication" not in capsys.readouterr().out


@pytest.mark.parametrize(
    ("container", "services", "ports"),
    [
        ("image: admiralpiett/goaws, ports: [4101:4100]", ["sns", "sqs"], {"sns": 4101}),
        ("image: s12v/sns", ["sns"], {"sns": 9911}),
        ("image: kamranahmed/local-ses, ports: [8282:8282]", ["ses"], {"ses": 8282}),
        ("image: dasprid/aws-ses-v2-local", ["ses"], {"ses": 8005}),
        ("image: localstack/localstack, environment: ['SERVICES=sns,ses,sesv2']", ["sns", "ses"], "standard"),
    ],
)
def test_emulators(container, services, ports):
    project = convert(f"services: {{aws: {{{container}}}}}")
    assert (project["services"], project["ports"]) == (services, ports)


def test_a_script_that_calls_ses_adds_the_service():
    write("aws/1.sh", "awslocal ses verify-email-identity --email-address a@example.com")
    volumes = "volumes: ['./aws:/etc/localstack/init/ready.d']"
    project = convert(f"services: {{aws: {{image: localstack/localstack, environment: [SERVICES=s3], {volumes}}}}}")
    assert project["services"] == ["s3", "ses"]


@pytest.mark.parametrize("options", ["", "--attributes file://filter.json"])
def test_a_job_is_converted_unless_it_sets_complex_attributes(options, capsys):
    project = convert(f"""
        services:
          aws: {{image: localstack/localstack, environment: [SERVICES=sns]}}
          job:
            image: amazon/aws-cli
            entrypoint: [sh, -c]
            command:
              - aws sns create-topic --name news; aws sqs create-queue --queue-name jobs;
                aws sns subscribe --topic-arn arn:aws:sns:us-east-1:000000000000:news --protocol sqs
                --notification-endpoint arn:aws:sqs:us-east-1:000000000000:jobs {options}
    """)
    created = {"queues": ["jobs"], "sns_topics": [{"name": "news", "subscriptions": ["jobs"]}]}
    assert project.get("create") == (None if options else created)
    assert ("`aws sns subscribe` cannot be converted" in capsys.readouterr().out) == bool(options)


def test_simple_attributes_and_mailpit_options_are_converted(capsys):
    project = convert("""
        services:
          aws: {image: localstack/localstack, environment: [SERVICES=sns]}
          mail: {image: axllent/mailpit, command: --max 0 --webroot=/mail}
          job:
            image: amazon/aws-cli
            entrypoint: [sh, -c]
            command:
              - aws sns create-topic --name news --attributes DisplayName=News,SignatureVersion=2;
                aws sqs create-queue --queue-name jobs; aws sns subscribe --topic-arn news --protocol sqs
                --notification-endpoint jobs --attributes RawMessageDelivery=true
    """)
    (topic,) = project["create"]["sns_topics"]
    assert topic["attributes"] == {"DisplayName": "News", "SignatureVersion": "2"}
    assert topic["subscriptions"] == [{"queue": "jobs", "attributes": {"RawMessageDelivery": "true"}}]
    assert "20000" in str(project["settings"])
    assert "not converted: --webroot" in capsys.readouterr().out
