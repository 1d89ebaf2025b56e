"""The specification of the notifications service: ports, dependencies and environment variables."""

from cluster.spec import AWS_CREDENTIALS, EnvironmentVariable, PortSpec, ServiceSpec, StandardPort

SPEC = ServiceSpec(
    name="notifications",
    aliases=("sns", "ses", "mail", "smtp"),
    protocols="SNS, SES, SMTP",
    traits={"sns": ("sdk-only",)},
    service="services.notifications.main:NotificationsService",
    config="services.notifications.config:NotificationsConfig",
    aws_apis={"sns": "sns", "ses": "sns"},
    aws_api_aliases={"sesv2": "ses"},
    aws_sdk_ids=("SNS", "SES", "SESV2"),
    processes=3,
    first_port=880,
    standard_port=7880,
    endpoints={"notifications": ""},
    more_ports={
        "peer": PortSpec("notifications.peer_listen", 1, 7881, is_inner=True),
        "sns": PortSpec("notifications.sns_listen", 4, 7884, scheme="http://"),
        "smtp": PortSpec("notifications.smtp_listen", 5, 1025, scheme="smtp://"),
        "mail": PortSpec("notifications.mail_listen", 6, 8025, scheme="http://"),
    },
    has_members=True,
    needs={"notifications.brokers": ("broker", "grpc")},
    hold_setting="notifications.hold_http",
    retention_settings=("mail.messages_max", "mail.bytes_max"),
    refers_to=("broker",),
    standard_ports=(
        StandardPort("sns", "sns"),
        StandardPort("ses", "sns"),
        StandardPort("smtp", "smtp", 1025),
        StandardPort("mail", "mail", 8025),
    ),
    aws_endpoint="sns",
    environment=(
        EnvironmentVariable(
            "AWS_ENDPOINT_URL_SNS", "sns", takes_all=False, related=("AWS_SNS_ENDPOINT*", "AWS_SES_ENDPOINT*")
        ),
        EnvironmentVariable(
            "SMTP_URL",
            "smtp",
            takes_all=False,
            has_credentials=True,
            related=("SMTP_HOST", "SMTP_PORT", "SMTP_USER", "SMTP_USERNAME", "SMTP_PASS", "SMTP_PASSWORD"),
            equivalents=(("SMTP_HOST", "${ORRERY_HOST}"), ("SMTP_PORT", "${ORRERY_SMTP_PORT}")),
        ),
        EnvironmentVariable("ORRERY_MAIL_URL", "mail", takes_all=False),
        *AWS_CREDENTIALS,
    ),
    resource_kinds=("sns_topics",),
    examples=("aws --endpoint-url {sns} sns list-topics", "curl {mail}/api/v1/messages"),
    command="list, read and wait for the mail in the inbox",
    command_name="mail",
    is_optional=True,
    shares_name=True,
)
