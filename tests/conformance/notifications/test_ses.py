"""SES's operations and faults through botocore, whose clients are boto3's."""

import pytest

from tests.conformance.faults.aws_cluster import CLOSED, disable_backoff, failure_of, logged
from tests.conformance.notifications.mail_client import MailClient, new_address

SHOP = "Shop <shop@example.test>"
MESSAGE = {"Subject": {"Data": "Grüße"}, "Body": {"Text": {"Data": "a+b %41"}, "Html": {"Data": "<p>Hi</p>"}}}


@pytest.fixture
def to():
    return new_address()


def send(client, to):
    if client.meta.service_model.service_name == "ses":
        return client.send_email(Source=SHOP, Destination={"ToAddresses": [to], "CcAddresses": []}, Message=MESSAGE)
    return client.send_email(FromEmailAddress=SHOP, Destination={"ToAddresses": [to]}, Content={"Simple": MESSAGE})


def found(aws, to):
    return MailClient(aws.env).get("search", query=f"addressed:{to}")["messages"]


def test_both_versions_send_through_every_endpoint(aws, to):
    sent = [
        send(aws.client(api, aws.env[endpoint]), to)["MessageId"]
        for api in ("ses", "sesv2")
        for endpoint in ("AWS_ENDPOINT_URL", "ORRERY_GATEWAY_URL", "AWS_ENDPOINT_URL_SNS")
    ]
    assert [(each["ID"], each["Subject"]) for each in found(aws, to)] == [(each, "Grüße") for each in reversed(sent)]
    message = MailClient(aws.env).get(f"message/{sent[0]}")
    assert (message["From"]["Name"], message["Text"], message["HTML"]) == ("Shop", "a+b %41", "<p>Hi</p>")


def test_large_raw_messages_are_stored_unchanged(aws, to):
    raw = b"From: shop@example.test\r\n\r\n" + bytes(range(256)) * (6 << 10)
    mail = MailClient(aws.env)
    options = {"Tags": [{"Name": "campaign", "Value": "spring"}], "ConfigurationSetName": "any"}
    first = aws.client("ses").send_raw_email(RawMessage={"Data": raw}, Destinations=[to], **options)
    v2 = aws.client("sesv2", aws.env["ORRERY_GATEWAY_URL"])
    second = v2.send_email(Content={"Raw": {"Data": raw}}, Destination={"ToAddresses": [to]})
    for sent in (first, second):
        assert mail.get(f"message/{sent['MessageId']}/raw") == raw


def test_bulk_mail_has_a_result_for_each_entry(aws, to):
    template = {"TemplateContent": {"Subject": "For {{name}}", "Text": "Hi"}, "TemplateData": '{"name": "Ann"}'}
    entries = [{"Destination": {"ToAddresses": [each]}} for each in (to, "invalid")]
    results = aws.client("sesv2").send_bulk_email(
        FromEmailAddress=SHOP, DefaultContent={"Template": template}, BulkEmailEntries=entries
    )["BulkEmailEntryResults"]
    assert [each["Status"] for each in results] == ["SUCCESS", "INVALID_PARAMETER"]
    assert [(each["ID"], each["Subject"]) for each in found(aws, to)] == [(results[0]["MessageId"], "For Ann")]


def test_every_identity_is_verified(aws):
    ses = aws.client("ses")
    v2 = aws.client("sesv2")
    ses.verify_email_identity(EmailAddress="a@example.test")
    ses.verify_email_address(EmailAddress="a@example.test")
    token = ses.verify_domain_identity(Domain="example.test")["VerificationToken"]
    attributes = ses.get_identity_verification_attributes(Identities=["b@example.test", "example.test"])
    assert attributes["VerificationAttributes"] == {
        "b@example.test": {"VerificationStatus": "Success"},
        "example.test": {"VerificationStatus": "Success", "VerificationToken": token},
    }
    identity = v2.create_email_identity(EmailIdentity="example.test", Tags=[{"Key": "a", "Value": "b"}])
    assert (identity["IdentityType"], identity["VerifiedForSendingStatus"]) == ("DOMAIN", True)
    assert ses.get_send_quota()["MaxSendRate"] == v2.get_account()["SendQuota"]["MaxSendRate"] > 0
    assert ses.list_identities(IdentityType="Domain", MaxItems=5)["Identities"] == ["example.test"]
    assert ses.list_verified_email_addresses()["VerifiedEmailAddresses"] == ["a@example.test"]
    assert v2.get_email_identity(EmailIdentity="a@example.test")["VerificationStatus"] == "SUCCESS"
    ses.delete_identity(Identity="example.test")
    assert [each["IdentityName"] for each in v2.list_email_identities()["EmailIdentities"]] == ["a@example.test"]
    v2.delete_email_identity(EmailIdentity="a@example.test")
    ses.delete_verified_email_address(EmailAddress="a@example.test")
    assert failure_of(v2.get_email_identity, EmailIdentity="a@example.test") == ("NotFoundException", 404)


def test_both_versions_share_the_templates(aws, to):
    ses = aws.client("ses")
    v2 = aws.client("sesv2")
    first = {"TemplateName": "first", "SubjectPart": "Old", "HtmlPart": "<p>a & b\r\n</p>"}
    ses.create_template(Template=first)
    assert ses.get_template(TemplateName="first")["Template"] == first
    assert failure_of(ses.create_template, Template=first) == ("AlreadyExists", 400)
    content = {"Subject": "{{#each names}}{{this}};{{/each}}", "Text": "Hi"}
    v2.update_email_template(TemplateName="first", TemplateContent=content)
    v2.create_email_template(TemplateName="second", TemplateContent=content)
    assert v2.get_email_template(TemplateName="first")["TemplateContent"] == content
    page = v2.list_email_templates(PageSize=1)
    assert [each["TemplateName"] for each in page["TemplatesMetadata"]] == ["first"]
    assert [each["Name"] for each in ses.list_templates(NextToken=page["NextToken"])["TemplatesMetadata"]] == ["second"]

    destination = {"ToAddresses": [to]}
    tags = [{"Name": "a", "Value": "b"}]
    entries = [{"Destination": destination, "ReplacementTags": tags}, {"Destination": {"ToAddresses": ["invalid"]}}]
    statuses = ses.send_bulk_templated_email(
        Source=SHOP, Template="first", DefaultTemplateData='{"names": [1, 2]}', DefaultTags=tags, Destinations=entries
    )["Status"]
    assert [each["Status"] for each in statuses] == ["Success", "InvalidParameterValue"]
    template = {"TemplateArn": "arn:aws:ses:us-east-1:000000000000:template/second", "TemplateData": '{"names": [3]}'}
    options = {"ListManagementOptions": {"ContactListName": "readers"}}
    v2.send_email(FromEmailAddress=SHOP, Destination=destination, Content={"Template": template}, **options)
    assert [each["Subject"] for each in found(aws, to)] == ["3;", "1;2;"]

    ses.delete_template(TemplateName="first")
    v2.delete_email_template(TemplateName="second")
    assert failure_of(ses.update_template, Template=first) == ("TemplateDoesNotExist", 400)
    assert failure_of(v2.delete_email_template, TemplateName="second") == ("NotFoundException", 404)


def test_statistics_count_the_recipients_of_ses(aws, to):
    ses = aws.client("ses")
    before = ses.get_send_quota()["SentLast24Hours"]
    ses.create_configuration_set(ConfigurationSet={"Name": "any"})
    ses.send_email(Source=SHOP, Destination={"ToAddresses": [to], "BccAddresses": [new_address()]}, Message=MESSAGE)
    MailClient(aws.env).send(b"Subject: SMTP\r\n\r\n")
    assert ses.get_send_quota()["SentLast24Hours"] == before + 2
    assert sum(each["DeliveryAttempts"] for each in ses.get_send_statistics()["SendDataPoints"]) == before + 2


def test_errors_are_in_the_format_of_each_version(aws):
    ses = aws.client("ses")
    v2 = aws.client("sesv2")
    assert failure_of(send, client=ses, to="invalid") == ("InvalidParameterValue", 400)
    assert failure_of(send, client=v2, to="invalid") == ("BadRequestException", 400)
    assert failure_of(ses.list_receipt_rule_sets) == ("InvalidAction", 400)
    assert failure_of(v2.list_contact_lists) == ("UnknownOperationException", 404)


@pytest.mark.parametrize(
    ("api", "fault", "seen", "is_applied"),
    [
        ("ses", "drop-request", CLOSED, False),
        ("sesv2", "drop-response", CLOSED, True),
        ("ses", "error", ("Throttling", 400), False),
        ("sesv2", "error", ("TooManyRequestsException", 429), False),
        ("ses", "error=MessageRejected", ("MessageRejected", 400), False),
        ("sesv2", "error=ServiceUnavailable", ("ServiceUnavailable", 503), False),
        ("ses", "error-after", ("InternalFailure", 500), True),
    ],
)
def test_a_fault_has_its_documented_effect(aws, to, api, fault, seen, is_applied):
    with aws.fault(f"ses:SendEmail#1 {fault}") as rule:
        assert failure_of(send, client=aws.client(api), to=to) == seen
        assert [entry.protocol for entry in logged(rule, "SendEmail")] == ["ses"]
    assert len(found(aws, to)) == is_applied


def test_a_retry_after_a_lost_response_sends_a_duplicate(aws, to, monkeypatch):
    disable_backoff(monkeypatch)
    with aws.fault("ses:SendEmail#1 drop-response"):
        send(aws.client("ses", attempts=2), to)
    assert len(found(aws, to)) == 2
